"""Exit codes and errors of the command."""

import os
import subprocess
import sys
from pathlib import Path
from unittest import TestCase

SOURCE = Path(__file__).parents[1]
PROVE = [sys.executable, "-m", "volume_proof"]


def run(command: list[str], **environment: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        command, cwd=SOURCE, env=os.environ | environment, capture_output=True, text=True
    )


class CommandTest(TestCase):
    def test_a_failed_proof_exits_with_1(self) -> None:
        result = run([*PROVE, "--without", "QuorumsMeet"])
        self.assertEqual(result.returncode, 1)
        self.assertIn("NOT PROVED", result.stdout)

    def test_an_unknown_rule_lists_the_rules(self) -> None:
        result = run([*PROVE, "--without", "NoSuchRule"])
        self.assertEqual(result.returncode, 2)
        self.assertIn("FenceOnSeal", result.stderr)

    def test_a_missing_interpreter_is_named(self) -> None:
        result = run(["./run"], PYTHON="no-such-python")
        self.assertEqual(result.returncode, 2)
        self.assertIn("'no-such-python' is missing", result.stderr)
