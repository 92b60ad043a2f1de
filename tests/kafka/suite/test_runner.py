#!/usr/bin/env tests/python
"""The runner of Kafka's tests, without Java: its verdict, what it repeats, and its isolation."""

import contextlib
import io
import pathlib
import shutil
import subprocess
import sys
import tempfile
import unittest
from unittest import mock

import harness
import isolation
import jvm
import run
import verdict

ROWS = "Only prose.\n| Fetch | It waits less. | A reason. |\n| Produce | It waits more. | A reason. |\n"
EXPECTED = verdict.Expectations(
    "inside: a counter\n  A.counts\nrow: waits less\n  A.waits[2]\nnot run: it dials\n  A.dial*\nrace: 1 ms\n  A.races",
    ROWS,
)


def runs(*statuses):
    return [{"variant": number, "status": status, "details": ["why"]} for number, status in enumerate(statuses, 1)]


class Verdict(unittest.TestCase):
    def test_expected_results_are_counted_by_reason(self):
        self.assertEqual(EXPECTED.judge("A.counts", runs("failed", "failed", "skipped")), ({"inside": 2}, []))
        self.assertEqual(EXPECTED.judge("A.waits", runs("passed", "failed")), ({"passed": 1, "row": 1}, []))

    def test_every_other_result_is_a_problem(self):
        for test, statuses, problem in (
            ("A.other", ["failed"], "A.other[1] failed"),
            ("A.waits", ["failed", "failed"], "A.waits[1] failed"),
            ("A.counts", ["failed", "passed"], "A.counts[2] passed"),
            ("A.counts", ["broken"], "A.counts[1] broken"),
            ("A.waits", ["passed", "skipped"], "A.waits[2] is an expected failure, but did not run"),
            ("A.other", [], "A.other has no result"),
        ):
            with self.subTest(problem):
                (found,) = EXPECTED.judge(test, runs(*statuses))[1]
                self.assertIn(problem, found)

    def test_mistakes_in_the_list_are_refused(self):
        bad_rows = ("row: no such words", "row: Only prose", "row: It waits")
        for text in (*bad_rows, "flaky: often", "inside:", "  A.b", "inside: x\n  A.*", "inside: x\n  A.b\n  A.b"):
            with self.subTest(text), self.assertRaises(ValueError):
                verdict.Expectations(text, ROWS)
        self.assertEqual(EXPECTED.unknown({"A.waits"}), ["A.counts", "A.dial*", "A.races"])

    def test_the_real_list_names_real_rows_and_excludes_the_test_that_dials_outside(self):
        dials = "PlaintextAdminIntegrationTest.testAdminClientHandlingBadIPWithoutTimeout"
        self.assertIn("outside", run.expectations().exclusion(dials))


class Results(unittest.TestCase):
    OWNER = run.TestClass("area", "1.0", "kafka.A")

    def setUp(self):
        folder = self.enterContext(tempfile.TemporaryDirectory())
        self.enterContext(mock.patch.object(run, "RESULTS", pathlib.Path(folder)))
        self.enterContext(contextlib.redirect_stdout(io.StringIO()))
        self.suite = run.Suite(EXPECTED, "build")

    def run_batch(self, methods, script):
        """A JVM reports these pairs of method and status. It ends at the status None."""

        def ask(*_):
            for method, status in script:
                yield {"event": "start", "method": method}
                if status is None:
                    raise jvm.Ended("stuck")
                yield {"event": "run", "method": method, **runs(status)[0]}
                yield {"event": "end", "method": method}

        return self.suite.run_batch(mock.Mock(ask=ask, take_log=lambda: ""), self.OWNER, methods)

    def test_a_result_belongs_to_its_build(self):
        self.run_batch(["a"], [("a", "passed")])
        tests, rebuilt = {"A.a": (self.OWNER, "a")}, run.Suite(EXPECTED, "another build")
        self.assertEqual((self.suite.is_due("A.a"), self.suite.report(tests)), (False, True))
        self.assertEqual((rebuilt.is_due("A.a"), rebuilt.report(tests)), (True, False))

    def test_a_stuck_test_costs_only_its_own_result(self):
        methods = ["a", "counts", "c"]
        self.assertFalse(self.run_batch(methods, [("a", "passed"), ("counts", None)]))
        self.assertEqual(methods, ["c"])
        self.assertEqual(self.suite.problems("A.a") + self.suite.problems("A.counts"), ["A.counts broken: stuck"])

    def test_a_failure_is_repeated_only_on_request_and_leaves_a_trace(self):
        self.run_batch(["a"], [("a", "failed")])
        self.assertFalse(self.suite.is_due("A.a"))

        self.run_batch(["a"], [("a", "passed")])
        self.suite.report({"A.a": (self.OWNER, "a")})
        self.assertIn("Before it was repeated: A.a[1] failed", sys.stdout.getvalue())
        self.assertTrue((run.RESULTS / "A.a.log").exists())

    def repeat_races(self, method, *statuses):
        """The attempts of the test have these statuses. Returns how many were made, and whether the suite passes."""
        remaining, tests = list(statuses), {f"A.{method}": (self.OWNER, method)}

        def attempt(selected, jobs):
            self.assertEqual((selected, jobs), ([(self.OWNER, method)], 1))
            self.run_batch([method], [(method, remaining.pop(0))])

        attempt([(self.OWNER, method)], 1)
        with mock.patch.object(self.suite, "run", attempt):
            self.suite.repeat_races(tests)
            self.suite.repeat_races(tests)  # as if the command were run again
        return len(statuses) - len(remaining), self.suite.report(tests)

    def test_a_known_race_is_repeated_alone_until_it_passes(self):
        self.assertEqual(self.repeat_races("races", "failed", "failed", "passed", "failed"), (3, True))
        self.assertEqual(sys.stdout.getvalue().count("Before it was repeated: A.races[1] failed"), 2)

    def test_a_known_race_that_always_fails_fails_the_suite(self):
        self.assertEqual(self.repeat_races("races", *["failed"] * 4, "passed"), (4, False))

    def test_a_known_race_does_not_excuse_a_crash(self):
        self.assertEqual(self.repeat_races("races", "failed", "broken", "passed"), (2, False))

    def test_another_test_is_not_repeated_like_a_race(self):
        self.assertEqual(self.repeat_races("a", "failed", "passed"), (1, False))

    def test_a_crash_of_shared_nodes_fails_the_tests_that_have_passed(self):
        self.run_batch(["a"], [("a", "passed"), ("", "broken")])
        self.assertFalse(self.suite.report({"A.a": (self.OWNER, "a")}))


class Isolation(unittest.TestCase):
    def test_another_device_is_refused(self):
        with mock.patch("socket.if_nameindex", return_value=[(1, "lo"), (2, "eth0")]):
            with self.assertRaisesRegex(SystemExit, "refused: .* eth0"):
                isolation.enter("folder", "false")

    def test_a_command_sees_only_the_loopback_device(self):
        probe = subprocess.run([*isolation.UNSHARE, "true"], capture_output=True, check=False)
        if probe.returncode != 0 or not shutil.which("ip"):
            self.skipTest("needs ip and the right to make namespaces")

        with tempfile.TemporaryDirectory() as folder:
            devices = subprocess.check_output(isolation.command(folder, "ip", "-brief", "link"), text=True)
        self.assertRegex(devices, r"^lo .*<LOOPBACK,UP.*\n\Z")


if __name__ == "__main__":
    harness.main()
