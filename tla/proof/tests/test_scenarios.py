"""Concrete runs on six segments. They show that the axioms can hold and the theorems can fail."""

from collections.abc import Iterable
from unittest import TestCase

from volume_proof import actions
from volume_proof.assumptions import AXIOMS
from volume_proof.finite import FiniteState, GuardError
from volume_proof.instance import Bounds, initial_state
from volume_proof.invariant import INVARIANT
from volume_proof.logic import Symbol, forall
from volume_proof.rules import Rule
from volume_proof.state import Segment
from volume_proof.theorems import THEOREMS

THEOREM_FORMULAS = {name: forall(statement) for name, statement in THEOREMS.items()}
PROVED_FORMULAS = THEOREM_FORMULAS | {name: clause.formula for name, clause in INVARIANT.items()}
PAGE = 0
GROUP = 0
FIRST_LSN = 1
FIRST_LSN_OF_EPOCH_2 = FIRST_LSN + Bounds().lal
COMMIT_LOST = ["NothingLost", "Held"]


def commit_and_recover(write_quorum: int, read_quorum: int) -> FiniteState:
    """Commits on the first segments, and recovers from the last ones."""
    bounds = Bounds(write_quorum=write_quorum, read_quorum=read_quorum)
    state = commit(initial_state(bounds), range(write_quorum))
    end = FIRST_LSN if write_quorum + read_quorum > bounds.segments else 0
    return recover(state, 2, range(bounds.segments)[-read_quorum:], end=end)


def commit(
    state: FiniteState, holders: Iterable[int], epoch: int = 1, lsn: int = FIRST_LSN
) -> FiniteState:
    """Commits the first record of the log."""
    state = state.take(actions.write, epoch, GROUP, lsn, True, 0, PAGE)
    for segment in holders:
        state = state.take(actions.store, GROUP, segment, lsn, lsn)
        state = state.take(actions.acknowledge, epoch, GROUP, segment)
    return state.take(actions.advance_pgcl, epoch, GROUP, lsn).take(actions.announce, epoch, lsn)


def install(state: FiniteState, epoch: int, number: int, segments: Iterable[int]) -> FiniteState:
    for segment in segments:
        scl = state.get(Segment.scl, GROUP, segment)
        state = state.take(actions.adopt, epoch, number, GROUP, segment, scl)
        state = state.take(actions.acknowledge, epoch, GROUP, segment)
    return state


def recover(
    state: FiniteState,
    epoch: int,
    voters: Iterable[int],
    *,
    number: int = 0,
    end: int = 0,
    promises: bool = True,
    is_forced: bool = False,
    cut: int = 1,
) -> FiniteState:
    """Finds membership `number` of the newest history, and a log that ends at `end`."""
    quorum = frozenset(voters)
    for segment in quorum:
        if promises:
            state = state.take(actions.promise, epoch, GROUP, segment)
        state = state.take(actions.respond, epoch, GROUP, segment, 0)
    parent = max(state.get(Segment.history, GROUP, segment) for segment in quorum)
    state = state.take(
        actions.finish_seal,
        epoch,
        {GROUP: quorum},
        {GROUP: parent},
        {GROUP: number},
        {GROUP: is_forced},
        {GROUP: (quorum,)},
    )
    complete = {
        lsn: any(state.get(Segment.log, GROUP, segment, lsn) for segment in quorum)
        for lsn in range(FIRST_LSN_OF_EPOCH_2 + 1)
    }
    return state.take(actions.choose, epoch, parent, 0, complete, end, end, {GROUP: end}, cut)


def open_epoch_2(state: FiniteState) -> FiniteState:
    """Opens with an empty log, on the first four segments."""
    return install(recover(state, 2, range(3)), 2, 0, range(4)).take(actions.open_volume, 2)


def replace_and_recover(*, catches_up: bool, without: Symbol | None = None) -> FiniteState:
    """Commits on 2 to 5, replaces 5 with 6, and recovers from 0, 1 and 6."""
    old = frozenset(range(6))
    new = old - {5} | {6}
    state = commit(initial_state(Bounds(changes=((old, new), (new,))), without), range(2, 6))
    state = install(state.take(actions.change_membership, 1, GROUP, (old, new)), 1, 1, old | new)
    if catches_up:
        state = state.take(actions.store, GROUP, 6, FIRST_LSN, FIRST_LSN)
    state = install(state.take(actions.settle, 1, GROUP), 1, 2, old | new)
    state = install(state.take(actions.change_membership, 1, GROUP, (new,)), 1, 3, old | new)
    return recover(state, 2, [0, 1, 6], number=3, end=FIRST_LSN if catches_up else 0)


def rebuild_and_commit(without=None):
    """Rebuilds on the first three segments, and commits there."""
    sides = ((frozenset(range(3)),), (frozenset(range(3, 6)),))
    state = initial_state(Bounds(epochs=3, changes=sides, era_starts=(2, 3)), without)
    state = install(recover(state, 2, range(3), is_forced=True), 2, 0, range(3))
    return commit(state.take(actions.open_volume, 2), range(3), 2, FIRST_LSN_OF_EPOCH_2)


class ScenarioTest(TestCase):
    def test_aurora_quorums_keep_a_commit(self) -> None:
        self.assertEqual(commit_and_recover(4, 3).violated(AXIOMS | PROVED_FORMULAS), [])

    def test_smaller_quorums_violate_the_axioms_and_lose_a_commit(self) -> None:
        for write_quorum, read_quorum in (3, 3), (4, 2):
            with self.subTest(write_quorum=write_quorum, read_quorum=read_quorum):
                state = commit_and_recover(write_quorum, read_quorum)
                self.assertEqual(
                    state.violated(AXIOMS), ["follows_itself", "first_term_intersects"]
                )
                self.assertEqual(state.violated(THEOREM_FORMULAS), COMMIT_LOST)

    def test_a_replacement_keeps_a_commit(self) -> None:
        self.assertEqual(
            replace_and_recover(catches_up=True).violated(AXIOMS | PROVED_FORMULAS), []
        )

    def test_a_replacement_cannot_finish_before_catching_up(self) -> None:
        with self.assertRaisesRegex(GuardError, "change_membership"):
            replace_and_recover(catches_up=False)

    def test_finishing_before_catching_up_loses_a_commit(self) -> None:
        state = replace_and_recover(catches_up=False, without=Rule.catch_up)
        self.assertEqual(state.violated(AXIOMS | THEOREM_FORMULAS), COMMIT_LOST)

    def test_a_seal_without_promises_does_not_fence(self) -> None:
        state = recover(initial_state(Bounds(), Rule.fence_on_seal), 2, range(3), promises=False)
        self.assertEqual(
            commit(state, range(4)).violated(THEOREM_FORMULAS), [*COMMIT_LOST, "Fenced"]
        )

    def test_a_history_without_older_ranges_resurrects_records(self) -> None:
        state = open_epoch_2(initial_state(Bounds(epochs=3), Rule.carry_history))
        state = commit(state, range(4), 2, FIRST_LSN_OF_EPOCH_2)
        state = recover(state, 3, range(3), end=FIRST_LSN_OF_EPOCH_2)
        self.assertEqual(state.violated(THEOREM_FORMULAS), ["NoResurrection"])

    def test_walking_over_an_annulled_record_loses_a_commit(self) -> None:
        state = initial_state(Bounds(epochs=3), Rule.filter_answers)
        state = state.take(actions.write, 1, GROUP, FIRST_LSN, True, 0, PAGE)
        state = open_epoch_2(state.take(actions.store, GROUP, 5, FIRST_LSN, FIRST_LSN))
        state = commit(state, range(4), 2, FIRST_LSN_OF_EPOCH_2)
        state = recover(state, 3, [3, 4, 5], end=FIRST_LSN)
        self.assertEqual(state.violated(THEOREM_FORMULAS), ["NothingLost"])

    def test_recovering_at_the_vcl_splits_a_mini_transaction(self) -> None:
        state = initial_state(Bounds(), Rule.recover_at_cpl)
        state = state.take(actions.write, 1, GROUP, FIRST_LSN, False, 0, PAGE)
        state = state.take(actions.store, GROUP, 0, FIRST_LSN, FIRST_LSN)
        state = recover(state, 2, range(3), end=FIRST_LSN)
        self.assertEqual(state.violated(THEOREM_FORMULAS), ["Atomic"])

    def test_allocating_within_the_range_reuses_an_lsn(self) -> None:
        state = initial_state(Bounds(), Rule.allocate_above_range)
        state = open_epoch_2(state.take(actions.write, 1, GROUP, 1, True, 0, PAGE))
        self.assertEqual(state.violated(THEOREM_FORMULAS), ["UniqueLsns"])

    def test_allocating_beyond_the_limit_reuses_an_lsn(self) -> None:
        state = initial_state(Bounds(), Rule.allocation_limit)
        for lsn in range(FIRST_LSN, FIRST_LSN_OF_EPOCH_2 + 1):
            state = state.take(actions.write, 1, GROUP, lsn, True, 0, PAGE)
        self.assertEqual(open_epoch_2(state).violated(THEOREM_FORMULAS), ["UniqueLsns"])

    def test_only_a_record_above_a_gap_can_be_shed(self) -> None:
        second = FIRST_LSN + 1
        state = commit(initial_state(Bounds()), range(4))
        state = state.take(actions.write, 1, GROUP, second, True, 0, PAGE)
        state = state.take(actions.store, GROUP, 5, second, 0).take(actions.shed, GROUP, 5, second)
        self.assertFalse(state.get(Segment.log, GROUP, 5, second))
        self.assertEqual(state.violated(PROVED_FORMULAS), [])
        with self.assertRaises(GuardError):
            state.take(actions.shed, GROUP, 0, FIRST_LSN)

    def assert_needed(self, rule, guard, run, violated):
        """The guard stops `run`. Without its rule, `run` violates these theorems."""
        with self.assertRaisesRegex(GuardError, guard):
            run(None)
        self.assertEqual(run(rule).violated(AXIOMS | THEOREM_FORMULAS), violated)

    def test_a_damaged_segment_votes_only_with_its_records(self):
        def damaged(without):
            state = commit(initial_state(Bounds(), without), range(4))
            return state.take(actions.damage, GROUP, 3, 1, 0, FIRST_LSN)

        def votes(without):
            return recover(damaged(without), 2, range(3, 6))

        def is_repaired(without):
            return recover(damaged(without).take(actions.repair, GROUP, 3), 2, range(3, 6))

        self.assertEqual(damaged(None).violated(PROVED_FORMULAS), [])
        self.assert_needed(Rule.damaged_abstains, "is_undamaged", votes, COMMIT_LOST)
        self.assert_needed(Rule.repair_records, "has_records", is_repaired, COMMIT_LOST)

    def test_a_rebuild_keeps_the_invariant(self):
        state = recover(rebuild_and_commit(), 3, range(3), end=FIRST_LSN_OF_EPOCH_2)
        self.assertEqual(state.violated(AXIOMS | PROVED_FORMULAS), [])

    def test_retired_disks_must_not_recover(self):
        def run(without):
            return recover(rebuild_and_commit(without), 3, range(3, 6))

        self.assert_needed(Rule.enter_era_on_quorum, "enters_era", run, COMMIT_LOST)

    def test_retired_disks_must_not_be_rebuilt(self):
        def run(without):
            return recover(rebuild_and_commit(without), 3, range(3, 6), is_forced=True)

        self.assert_needed(Rule.rebuild_on_one_side, "on_one_side", run, COMMIT_LOST)

    def test_an_uncommitted_version_supersedes_nothing(self):
        def run(without):
            second = FIRST_LSN + 1
            state = commit(initial_state(Bounds(), without), range(4))
            state = state.take(actions.write, 1, GROUP, second, True, 0, PAGE)
            state = state.take(actions.store, GROUP, 0, second, second)
            return state.take(actions.collect, GROUP, 0, second)

        self.assert_needed(Rule.collect_below_vdl, "within_vdl", run, ["OnlyGarbage"])

    def test_a_failed_recovery_is_no_place_for_a_cut(self):
        """Epoch 2 annuls a record, and epoch 3 keeps it. Each reaches one segment."""

        def run(without):
            state = initial_state(Bounds(epochs=4), without)
            state = state.take(actions.write, 1, GROUP, FIRST_LSN, True, 0, PAGE)
            state = state.take(actions.store, GROUP, 5, FIRST_LSN, FIRST_LSN)
            state = install(recover(state, 2, range(3)), 2, 0, [0])
            state = install(recover(state, 3, range(3, 6), end=FIRST_LSN), 3, 0, [5])
            return recover(state, 4, range(3), cut=2)

        self.assert_needed(Rule.cut_at_opened, "cut_at_opened", run, ["CutUnneeded"])
