//! Knows every state that the database has had in any region, and which one each region owes.

use std::collections::BTreeMap;

use quorate_core::global::Point;

use super::{REGIONS, Violation};

/// The number of pages of the database. They follow the page of the region's state.
pub(super) const PAGES: u64 = 24;

/// A commit, and the state that it leaves. Zero is the empty database.
pub(super) type Commit = usize;

#[derive(Debug)]
pub(super) struct Oracle {
    /// For each commit: its parent, and the commit that has last written each page.
    states: Vec<(Commit, Vec<Commit>)>,
    /// The state at each durable point of each primary.
    points: BTreeMap<Point, Commit>,
    /// The commit that each region has acknowledged or reported last, or was handed.
    owed: [Commit; REGIONS],
    pub(super) commits: u64,
    pub(super) checks: u64,
}

impl Default for Oracle {
    fn default() -> Self {
        let states = vec![(0, (0..PAGES).map(|_| 0).collect())];
        Self { states, points: BTreeMap::new(), owed: [0; REGIONS], commits: 0, checks: 0 }
    }
}

impl Oracle {
    /// Returns a new commit that follows `parent` and writes the pages with these indexes.
    pub(super) fn extend(&mut self, parent: Commit, written: &[usize]) -> Commit {
        let (commit, pages) = (
            self.states.len(),
            self.states.get(parent).iter().flat_map(|it| it.1.clone()).collect::<Vec<_>>(),
        );
        let version = |(index, old)| if written.contains(&index) { commit } else { old };
        self.states.push((parent, pages.into_iter().enumerate().map(version).collect()));
        commit
    }

    /// Records that a primary's volume is durably at `commit` from `point` on.
    pub(super) fn reach(&mut self, point: Point, commit: Commit) {
        self.points.insert(point, commit);
    }

    /// Records that `region` has promised to keep the state at `point`.
    pub(super) fn owe(&mut self, region: usize, point: Point) {
        let commit = self.at(point);
        self.owed.iter_mut().skip(region).take(1).for_each(|owed| *owed = commit.unwrap_or(0));
    }

    /// Records that `region` has accepted a state that need not contain what it has promised.
    pub(super) fn release(&mut self, region: usize) {
        self.owed.iter_mut().skip(region).take(1).for_each(|owed| *owed = 0);
    }

    fn at(&self, point: Point) -> Option<Commit> {
        let (found, commit) = self.points.range(..=point).next_back()?;
        (found.term == point.term).then_some(*commit)
    }

    /// Checks that `pages` are a state of the database, and returns that.
    fn identify(&mut self, region: usize, pages: &[Commit]) -> Result<Commit, Violation> {
        self.checks += 1;
        let head = pages.iter().copied().max().unwrap_or(0);
        if self.states.get(head).is_none_or(|(_, expected)| expected != pages) {
            return Err(format!("region {region} has pages that were never together: {pages:?}"));
        }
        Ok(head)
    }

    /// Checks the `pages` of a secondary region that claims to be at `point`.
    pub(super) fn check_secondary(
        &mut self,
        region: usize,
        pages: &[Commit],
        point: Point,
    ) -> Result<(), Violation> {
        let (found, expected) = (self.identify(region, pages)?, self.at(point));
        if Some(found) == expected {
            return Ok(());
        }
        Err(format!("region {region} claims to have commit {expected:?}, but has {found}"))
    }

    /// Checks the `pages` of a primary region, and returns their state.
    pub(super) fn check_primary(
        &mut self,
        region: usize,
        pages: &[Commit],
    ) -> Result<Commit, Violation> {
        let (head, owed) = (self.identify(region, pages)?, self.owed.get(region).copied());
        let parent = |commit: &Commit| Some(self.states.get(*commit).filter(|_| *commit > 0)?.0);
        if std::iter::successors(Some(head), parent).any(|commit| Some(commit) == owed) {
            return Ok(head);
        }
        Err(format!("region {region} is the primary at commit {head}, and has lost {owed:?}"))
    }
}
