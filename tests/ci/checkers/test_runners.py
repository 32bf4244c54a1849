"""Checks that the programs which run tests fail if there is nothing to run."""

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

from rig import REPOSITORY

TEST_FILE = "import unittest\nclass Case(unittest.TestCase):\n    def test_it(self): {body}\n"


class Runners(unittest.TestCase):
    def setUp(self) -> None:
        self.directory = Path(self.enterContext(tempfile.TemporaryDirectory()))

    def test_python_tests_pass_only_if_one_has_run_and_none_has_failed(self) -> None:
        cases = [
            ("no test", "", 1),
            ("a skipped test", TEST_FILE.format(body="self.skipTest('no engine')"), 1),
            ("a failing test", TEST_FILE.format(body="self.fail()"), 1),
            ("a passing test", TEST_FILE.format(body="pass"), 0),
        ]
        for name, text, expected_code in cases:
            with self.subTest(name):
                (self.directory / "test_it.py").write_text(text)
                command = [sys.executable, "-B", "-m", "run_tests", "discover", "-s", str(self.directory)]
                result = subprocess.run(command, capture_output=True, text=True)
                self.assertEqual(result.returncode, expected_code, result.stderr)

    def test_named_rust_tests_pass_only_if_enough_have_run_and_none_has_failed(self) -> None:
        cargo = self.directory / "cargo"
        cargo.touch(0o700)
        environment = os.environ | {"PATH": f"{self.directory}:{os.environ['PATH']}"}
        for passed, cargo_code, expected_code in [(0, 0, 1), (1, 0, 1), (2, 0, 0), (2, 101, 101)]:
            with self.subTest(passed=passed, cargo_code=cargo_code):
                summary = f"test result: ok. {passed} passed; 0 failed; 0 ignored; 9 filtered out"
                cargo.write_text(f"#!/bin/sh\necho '{summary}'\nexit {cargo_code}\n")
                command = [str(REPOSITORY / "tests/checks/named-tests"), "2", "a_filter"]
                result = subprocess.run(command, env=environment, capture_output=True, text=True)
                self.assertEqual(result.returncode, expected_code, result.stderr)
