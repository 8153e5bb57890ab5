"""Every step of the transcribed Volume.tla is a sequence of proved actions."""

import random
import re
from collections import deque
from pathlib import Path
from unittest import TestCase

from volume_proof import actions
from volume_proof.instance import Bounds, initial_state

from .replay import PROVED_FORMULAS, replay
from .specification import Volume

TLA = Path(__file__).parents[2]


def search(file: str, pattern: str) -> str:
    found = re.search(pattern, (TLA / file).read_text(encoding="utf-8"))
    if not found:
        raise ValueError(f"tla/{file} has no match for {pattern}")
    return found[1]


def bounds_of(configuration: str) -> Bounds:
    def constant(name: str) -> str:
        return search(f"{configuration}.cfg", rf"\b{name} (?:=|<-) (.+)")

    mtrs = re.findall("<<(.+?)>>", search("MCVolume.tla", f"{constant('Mtrs')} == <<(.+)>>"))
    return Bounds(
        segments=len(constant("Segments").split(",")),
        write_quorum=int(constant("WriteQuorum")),
        read_quorum=int(constant("ReadQuorum")),
        epochs=int(constant("LastEpoch")),
        lal=int(constant("Lal")),
        mtrs=tuple(tuple(int(group) - 1 for group in mtr.split(",")) for mtr in mtrs),
    )


class SpecificationTest(TestCase):
    def explore(self, configuration: str) -> None:
        """Replays each step along one path to its state, and compares with TLC's state count."""
        bounds = bounds_of(configuration)
        initial = Volume.initial(bounds)
        queue = deque([(initial, initial_state(bounds))])
        seen = {initial}
        while queue:
            volume, state = queue.popleft()
            for step in volume.steps():
                successor = replay(state, step)
                if step.after not in seen:
                    seen.add(step.after)
                    queue.append((step.after, successor))
        pinned = search("README.md", rf"\| `{configuration}`[^|]*\| ([\d,]+) \|")
        self.assertEqual(f"{len(seen):,}", pinned)

    def test_one_record(self) -> None:
        self.explore("MCVolume_s3_e2_r1")

    def test_four_segments(self) -> None:
        self.explore("MCVolume_tie")

    def test_two_records_in_one_commit(self) -> None:
        self.explore("MCVolume_s3_e2_m2")

    def test_two_groups(self) -> None:
        self.explore("MCVolume_g2_s2_e2_r2")

    def test_random_runs_on_two_groups_of_six(self) -> None:
        bounds = Bounds(epochs=5, mtrs=((0,), (0, 1), (1,), (1, 0), (0,), (1,)))
        # Recoveries must be rare, or no writer lasts long enough to commit.
        weights = {"Start": 0.2, "Fenced": 0.05, "Write": 0.5}
        taken = set()
        for seed in range(4):
            generator = random.Random(seed)
            volume = Volume.initial(bounds)
            state = initial_state(bounds)
            while steps := volume.steps():
                (step,) = generator.choices(
                    steps, [weights.get(step.label.split()[0], 1) for step in steps]
                )
                state = replay(state, step)
                volume = step.after
                taken |= {call[0] for call in step.calls}
            self.assertEqual(state.violated(PROVED_FORMULAS), [], f"seed {seed}")
        # An action that is never enabled is proved vacuously. test_scenarios.py takes these three.
        self.assertEqual(
            set(actions.ACTIONS) - taken, {actions.shed, actions.change_membership, actions.settle}
        )
