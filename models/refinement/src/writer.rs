//! Explains the steps of a writer.

use std::collections::BTreeMap;

use quorate_core::effect::{Report, WriterEffect};
use quorate_core::epoch::VolumeEpoch;
use quorate_core::id::PgId;
use quorate_core::lsn::Lsn;
use quorate_core::membership::Membership;
use quorate_core::message::ToSegment;
use quorate_core::record::Record;
use quorate_core::rules::Rules;
use quorate_core::truncation::History;
use quorate_core::writer::Writer;

use crate::evaluate::{Argument, Result, View, Violation, same};
use crate::inbox::Inbox;
use crate::program::{Part, variable};
use crate::state::Table;
use crate::term::Value;
use crate::universe::{Quorums, Universe, index, lsn, number};

mod recovery;

/// What the proof sees of a writer after a step, and of that step's effects.
#[derive(Clone, Debug, Eq, Hash, PartialEq)]
pub struct WriterOutput {
    epoch: VolumeEpoch,
    history: History,
    /// The membership, the PGCL and the catch-up target of each group.
    groups: Vec<(Membership, Lsn, Lsn)>,
    /// `None` until it is open.
    vdl: Option<Lsn>,
    /// The group ends in the installs that it has sent.
    ends: BTreeMap<PgId, Lsn>,
    written: Vec<Record>,
    /// The LSN for which it has told the caller of a write to wait.
    commit: Option<Lsn>,
    announced: Vec<Lsn>,
}

impl WriterOutput {
    /// Returns `None` for a writer that has not decided, or is fenced.
    pub fn of<R: Rules>(writer: &Writer<R>, effects: &[WriterEffect]) -> Option<Self> {
        let (mut ends, mut written, mut announced) = (BTreeMap::new(), Vec::new(), Vec::new());
        let mut commit = None;
        for effect in effects {
            match effect {
                WriterEffect::Report(Report::Written { cpl, .. }) => commit = Some(*cpl),
                WriterEffect::Report(Report::Durable { vdl } | Report::Opened { vdl, .. }) => {
                    announced.push(vdl.lsn());
                }
                WriterEffect::Send { message: ToSegment::Append(append), .. }
                    if commit.is_some() =>
                {
                    written.extend(&append.records);
                }
                WriterEffect::Send { message: ToSegment::Install(install), .. } => {
                    ends.insert(install.group, install.end);
                }
                WriterEffect::Report(_)
                | WriterEffect::Send { .. }
                | WriterEffect::SendReader { .. } => {}
            }
        }
        let Some(history) = writer.history().cloned() else {
            assert!(announced.is_empty(), "a writer without a history has announced a VDL");
            return None;
        };
        written.sort_unstable();
        let group = |id| {
            let target = writer.standing(id).map_or(Lsn::ZERO, |standing| standing.target);
            (*writer.membership(id).unwrap(), writer.pgcl(id).unwrap_or_default().lsn(), target)
        };
        let groups = writer.geometry().groups().map(group).collect();
        let vdl = writer.vdl().map(|vdl| vdl.lsn());
        Some(Self { epoch: writer.epoch(), history, groups, vdl, ends, written, commit, announced })
    }

    /// Returns the membership of each group.
    pub fn memberships(&self) -> impl Iterator<Item = &Membership> {
        self.groups.iter().map(|(membership, ..)| membership)
    }
}

/// The proof's variables of all records, writers and memberships.
#[derive(Clone, Debug, Default, Eq, Hash, PartialEq)]
pub struct Shared {
    pub(crate) table: Table,
    /// What the proof names by an LSN, an epoch and an index.
    pub(crate) records: BTreeMap<Value, Record>,
    pub(crate) histories: BTreeMap<Value, History>,
    pub(crate) formulas: Vec<Quorums>,
    /// The segments of all formulas.
    pub(crate) members: Value,
    pub(crate) highest_lsn: Value,
}

impl Shared {
    /// Returns the state of a volume that no writer has opened.
    pub fn new(universe: &Universe) -> Result<Self> {
        let mut shared = Self { histories: [(1, History::new())].into(), ..Self::default() };
        shared.formula(universe, &Membership::genesis(universe.geometry.quorums()))?;
        Ok(shared)
    }

    /// Returns the value of the formula of `membership`, which must satisfy the axioms.
    fn formula(&mut self, universe: &Universe, membership: &Membership) -> Result<Value> {
        let [new, _] = universe.formulas(membership);
        if let Some(known) = self.formulas.iter().position(|known| *known == new) {
            return Ok(number(known));
        }
        if !new.meets(|rest| new.writes(rest) || new.writes_first(rest)) || !new.writes(new.all()) {
            return Err(Violation(format!("{:?} violates the axioms about quorums", new.formula)));
        }
        self.members |= new.all();
        self.formulas.push(new);
        Ok(number(self.formulas.len() - 1))
    }

    /// Takes the actions that lead to a writer's `output`.
    pub fn step(
        &mut self,
        universe: &Universe,
        inbox: &mut Inbox,
        output: &WriterOutput,
    ) -> Result {
        let epoch = universe.epoch(output.epoch);
        let messages = inbox.table(universe, epoch);
        let mut step = Step { universe, shared: self, messages, epoch, output };
        if !step.view().holds(variable!("Writer.chosen"), &[epoch]) {
            step.recover(inbox)?;
        }
        inbox.responses.clear();
        step.proceed()
    }
}

impl View<'_> {
    /// Returns whether the record at `lsn` is in the log of `epoch`.
    pub(crate) fn keeps(&self, epoch: Value, lsn: Value) -> bool {
        let origin = self.get(variable!("Record.epoch"), &[lsn]);
        origin <= epoch && !self.holds(variable!("Writer.annuls"), &[epoch, origin, lsn])
    }

    fn formulas(&self, key: [Value; 3]) -> [&Quorums; 2] {
        [variable!("Membership.quorums"), variable!("Membership.before")]
            .map(|variable| &self.shared.formulas[index(self.get(variable, &key))])
    }

    /// Fails unless `core` is the membership with this epoch, group and number.
    pub(crate) fn check_membership(
        &self,
        action: &str,
        key: [Value; 3],
        core: &Membership,
    ) -> Result {
        let version = (self.universe.epoch(core.epoch().volume), core.epoch().number.into());
        let formulas = self.universe.formulas(core);
        if version != (key[0], key[2]) || self.formulas(key) != formulas.each_ref() {
            return Err(Violation(format!(
                "action {action} leaves another membership than the core has"
            )));
        }
        Ok(())
    }
}

struct Step<'a> {
    universe: &'a Universe,
    shared: &'a mut Shared,
    messages: Table,
    epoch: Value,
    output: &'a WriterOutput,
}

impl Step<'_> {
    fn view(&self) -> View<'_> {
        let Self { universe, shared, messages, .. } = self;
        View { universe, shared, segment: None, messages }
    }

    fn take_with(&mut self, action: &str, arguments: &[Argument<'_>]) -> Result {
        self.view().take(action, arguments)?.apply(Part::Shared, &mut self.shared.table);
        Ok(())
    }

    fn take<const N: usize>(&mut self, action: &str, arguments: [Value; N]) -> Result {
        self.take_with(action, &arguments.map(Argument::One))
    }

    fn proceed(&mut self) -> Result {
        let Self { epoch, output, .. } = *self;
        for (group, end) in &output.ends {
            let key = [epoch, group.get().into()];
            self.view().check("choose", variable!("Writer.recovered"), &key, lsn(*end))?;
        }
        if output.vdl.is_some() && !self.view().holds(variable!("Writer.opened"), &[epoch]) {
            self.take("open_volume", [epoch])?;
        }
        output.written.iter().try_for_each(|record| self.write(record))?;
        same("write", "the last LSN", output.written.last().map(|last| last.lsn), output.commit)?;
        for (group, (membership, pgcl, target)) in (0..).zip(&output.groups) {
            // The PGCL may rise under the formula from before a proposal, or from after it.
            let early = self.advance(group, lsn(*pgcl));
            self.propose(group, membership)?;
            early.or_else(|_| self.advance(group, lsn(*pgcl)))?;
            // A higher target only makes the core wait longer.
            let (variable, key) = (variable!("Membership.target"), [epoch, group]);
            let target = self.view().get(variable, &key).min(lsn(*target));
            let action = if membership.epoch().number == 0 { "open_volume" } else { "settle" };
            self.view().check(action, variable, &key, target)?;
        }
        for vdl in output.announced.iter().chain(&output.vdl).copied().map(lsn) {
            if !self.view().holds(variable!("Writer.announced"), &[epoch, vdl]) {
                self.take("announce", [epoch, vdl])?;
            }
        }
        Ok(())
    }

    /// The core's PGCL may be lower than the proof's, which starts at the group's end.
    fn advance(&mut self, group: Value, pgcl: Value) -> Result {
        if pgcl > self.view().get(variable!("Writer.pgcl"), &[self.epoch, group]) {
            self.take("advance_pgcl", [self.epoch, group, pgcl])?;
        }
        Ok(())
    }

    fn propose(&mut self, group: Value, membership: &Membership) -> Result {
        let epoch = self.epoch;
        let latest = self.view().get(variable!("Membership.latest"), &[epoch, group]);
        let (action, number) = if Value::from(membership.epoch().number) == latest {
            ("finish_seal", latest)
        } else if membership.is_settled() {
            self.take("settle", [epoch, group])?;
            ("settle", latest + 1)
        } else {
            let formula = self.shared.formula(self.universe, membership)?;
            self.take("change_membership", [epoch, group, formula])?;
            ("change_membership", latest + 1)
        };
        self.view().check_membership(action, [epoch, group, number], membership)
    }

    fn write(&mut self, record: &Record) -> Result {
        let (at, vdl) = (lsn(record.lsn), self.output.vdl.map_or(0, lsn));
        let (group, page) = (record.group.get().into(), record.page.get().cast_signed());
        self.shared.highest_lsn = self.shared.highest_lsn.max(at);
        self.take("write", [self.epoch, group, at, record.cpl.into(), vdl, page])?;
        self.shared.records.insert(at, *record);
        let view = self.view();
        view.check("write", variable!("Record.epoch"), &[at], self.universe.epoch(record.epoch))?;
        view.check("write", variable!("Record.prev_volume"), &[at], lsn(record.prev_volume))?;
        view.check("write", variable!("Record.prev_group"), &[at], lsn(record.prev_group))
    }
}
