#!/usr/bin/env tests/python
"""tools/full_suite.py with the real ctest, in a small repository whose tests only record that they ran."""

import os
import signal
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

TOOL = Path(__file__).resolve().parent.parent / "full_suite.py"


class FullSuite(unittest.TestCase):
    def setUp(self):
        self.root = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.build = self.root / "build"
        self.build.mkdir()
        (self.root / ".gitignore").write_text("build\n")

        env = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
        self.options = {"cwd": self.root, "env": env, "text": True, "stdout": subprocess.PIPE}
        script = "git init -q -b main && git add . && git -c user.name=t -c user.email=t@example.com commit -qm first"
        subprocess.run(script, shell=True, check=True, **self.options)

    def add(self, name, label="full", script="true", properties=""):
        (self.build / f"{name}.py").write_text(f'[ "$STREAMIT_TEST_FULL" = 1 ] && echo {name} >> ran\n{script}\n')
        with open(self.build / "CTestTestfile.cmake", "a") as file:
            print(f'add_test({name} /bin/sh "{self.build}/{name}.py")', file=file)
            print(f"set_tests_properties({name} PROPERTIES LABELS {label} {properties})", file=file)

    def run_parts(self, *parts):
        """Returns the exit status, followed by the tests that ran."""
        (self.build / "ran").write_text("")
        done = subprocess.run([sys.executable, TOOL, "build", *parts], **self.options)
        self.output = done.stdout
        return done.returncode, *sorted((self.build / "ran").read_text().split())

    def test_each_long_test_runs_once(self):
        # In two pieces, or this script would count as a long test.
        long_script = "# harness." + "FULL"
        self.add("sim_mutant_1")
        self.add("labelled", "long_form")
        self.add("script", "slow", long_script)
        self.add("script_release", "slow", long_script)
        self.add("short", "slow")

        self.assertEqual(self.run_parts("sim-mutants", "node"), (0, "labelled", "script", "sim_mutant_1"))

    def test_a_part_without_tests_fails(self):
        self.assertEqual(self.run_parts("sim"), (1,))
        self.assertIn("has no tests", self.output)

    def test_only_failed_tests_are_repeated_until_the_source_changes(self):
        self.add("sim_bad", script="test -e mended")
        self.add("sim_good")
        self.add("later")

        self.assertEqual(self.run_parts("sim", "node"), (1, "later", "sim_bad", "sim_good"))
        self.assertRegex(self.output, r"\nsim +FAILED +\w{8} +[\d.]+ min  sim_bad: Failed\n")

        (self.build / "mended").touch()
        self.assertEqual(self.run_parts("sim", "node"), (0, "sim_bad"))

        for name in "untracked", ".gitignore":
            (self.root / name).write_text("build\nchanged\n")
            self.assertEqual(self.run_parts("sim"), (0, "sim_bad", "sim_good"))
        self.assertRegex(self.output, r"(?s)\nsim +passed +\w{8}\+.*\nnode +passed +\w{8} .*\nfuzz +not run")

    def test_a_killed_part_continues_and_another_runs_beside_it(self):
        os.mkfifo(self.build / "pipe")
        self.add("sim_first")
        self.add("sim_second", script="test ! -e pipe || cat pipe", properties="DEPENDS sim_first")
        self.add("other")

        with subprocess.Popen([sys.executable, TOOL, "build", "sim"], process_group=0, **self.options) as process:
            # The second test has begun when the pipe opens, and cannot end before it closes.
            with open(self.build / "pipe", "w"):
                self.assertTrue(any("Passed" in line for line in process.stdout))
                self.assertEqual(self.run_parts("node"), (0, "other"))
                self.assertRegex(self.output, r"\nsim +unfinished")
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

        (self.build / "pipe").unlink()
        self.assertEqual(self.run_parts("sim"), (0, "sim_second"))


if __name__ == "__main__":
    unittest.main()
