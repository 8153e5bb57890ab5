//! Explains a recovery's decision.

use std::collections::BTreeMap;

use quorate_core::id::{PgId, SegmentId};
use quorate_core::membership::Membership;
use quorate_core::message::SealAnswer;

use super::Step;
use crate::evaluate::Argument::{Function, One};
use crate::evaluate::{Result, same};
use crate::inbox::Inbox;
use crate::program::variable;
use crate::term::Value;
use crate::universe::{index, lsn};

/// The arguments of `finish_seal` for one group.
struct GroupSeal<'a> {
    /// The epoch, group and number of the membership found.
    found: [Value; 3],
    forced: Option<Value>,
    voters: Vec<(Value, &'a SealAnswer)>,
}

impl Step<'_> {
    pub(super) fn recover(&mut self, inbox: &Inbox) -> Result {
        let groups = (0..).map(PgId::new).zip(self.output.memberships());
        let seals = groups.map(|(group, adopted)| self.seal(inbox, group, adopted));
        let seals = seals.collect::<Result<Vec<_>>>()?;
        let seal = |group| &seals[index(group)];
        let arguments = [
            One(self.epoch),
            Function(&|group| seal(group).voters.iter().map(|(segment, _)| 1 << segment).sum()),
            Function(&|group| seal(group).found[0]),
            Function(&|group| seal(group).found[2]),
            Function(&|group| seal(group).forced.is_some().into()),
            Function(&|group| seal(group).forced.unwrap_or_default()),
        ];
        self.take_with("finish_seal", &arguments)?;
        let votes = seals.iter().flat_map(|seal| &seal.voters).map(|(_, answer)| *answer);
        self.choose(&votes.collect::<Vec<_>>())?;
        self.check_history()
    }

    fn seal<'a>(
        &mut self,
        inbox: &'a Inbox,
        id: PgId,
        adopted: &Membership,
    ) -> Result<GroupSeal<'a>> {
        let formula = self.shared.formula(self.universe, adopted)?;
        let (view, universe, group) = (self.view(), self.universe, id.get().into());
        let responses = inbox.responses.iter().filter(|((of, _), _)| *of == id);
        let versions = responses.clone().map(|(_, answer)| answer.membership.epoch());
        let newest = versions.max().unwrap_or_default();
        let mut found = [universe.epoch(newest.volume), group, newest.number.into()];
        let installed = universe.formulas(adopted);
        let is_adopted = |key: &[Value; 3]| view.formulas(*key) == installed.each_ref();
        let forced = (adopted.is_forced() && !is_adopted(&found)).then_some(formula);
        if forced.is_none() {
            // The writer may have started with a newer membership than any response has.
            let chosen =
                (1..self.epoch).filter(|it| view.holds(variable!("Writer.chosen"), &[*it]));
            let proposed = chosen.flat_map(|epoch| {
                let latest = view.get(variable!("Membership.latest"), &[epoch, group]);
                (0..=latest).map(move |number| [epoch, group, number])
            });
            found = proposed.filter(|key| *key >= found).find(is_adopted).unwrap_or(found);
        }
        let members = installed[0].segments(adopted.quorums().reading().members());
        let responses = responses.map(|(&(_, position), answer)| {
            (universe.segment(SegmentId { position, incarnation: answer.incarnation }), answer)
        });
        let voters = responses.filter(|(segment, _)| members >> segment & 1 == 1).collect();
        Ok(GroupSeal { found, forced, voters })
    }

    fn choose(&mut self, votes: &[&SealAnswer]) -> Result {
        let (view, universe, output) = (self.view(), self.universe, self.output);
        let epoch_of = |vote: &SealAnswer| universe.epoch(vote.history.epoch());
        let parent = votes.iter().copied().map(epoch_of).max().unwrap_or(1);
        let known = votes.iter().map(|vote| lsn(vote.vdl.lsn())).max().unwrap_or(0);
        let cut = view.get(variable!("Writer.cut"), &[parent]);
        let current = votes.iter().filter(|vote| epoch_of(vote) >= cut);
        let backlinks: BTreeMap<Value, Value> = current
            .flat_map(|vote| vote.records.iter().filter(|record| record.lsn <= vote.scl.lsn()))
            .map(|record| (lsn(record.lsn), lsn(record.prev_volume)))
            .filter(|(lsn, _)| view.keeps(parent, *lsn))
            .collect();
        let vcl = backlinks.iter().fold(known, |end, (at, to)| if *to == end { *at } else { end });
        let ends: Vec<Value> = output.ends.values().copied().map(lsn).collect();
        self.shared.highest_lsn = self.shared.highest_lsn.max(lsn(output.history.through()));
        let arguments = [
            One(self.epoch),
            One(parent),
            One(known),
            Function(&|lsn| backlinks.contains_key(&lsn).into()),
            One(vcl),
            One(lsn(output.history.after())),
            Function(&|group| ends[index(group)]),
            One(universe.epoch(output.history.cut())),
        ];
        self.take_with("choose", &arguments)?;
        // No later guard reads the voters, except those of a rebuild. Models would otherwise repeat
        // each later check for every choice of them.
        for group in (0..).take(ends.len()) {
            if self.view().get(variable!("Membership.rebuild"), &[self.epoch, group]) != self.epoch
            {
                self.shared.table.set(variable!("Writer.voters"), &[self.epoch, group], None);
            }
        }
        Ok(())
    }

    /// Compares the ranges, except where the theorem `CutUnneeded` lets a history omit them.
    fn check_history(&mut self) -> Result {
        let (view, epoch, history) = (self.view(), self.epoch, &self.output.history);
        view.check("choose", variable!("Writer.through"), &[epoch], lsn(history.through()))?;
        let cut = self.universe.epoch(history.cut());
        for (older, origin) in (1..epoch).zip(&self.universe.epochs) {
            let ranges = history.ranges().iter().filter(|range| range.epoch() > *origin);
            let ranges = Vec::from_iter(ranges.map(|it| lsn(it.after()) + 1..=lsn(it.through())));
            for lsn in 0..=self.shared.highest_lsn {
                let annuls = |by| view.holds(variable!("Writer.annuls"), &[by, older, lsn]);
                let core = ranges.iter().any(|range| range.contains(&lsn)) || annuls(cut);
                same("choose", "Writer.annuls", (lsn, annuls(epoch)), (lsn, core))?;
            }
        }
        self.shared.histories.insert(epoch, history.clone());
        Ok(())
    }
}
