#!/usr/bin/env tests/python
"""Runs Apache Kafka's own integration tests against the nodes of STREAMIT_BUILD. See README.md."""

import argparse
import collections
import fnmatch
import functools
import glob
import json
import os
import pathlib
import queue
import sys
import threading
import time
import unittest

HERE = pathlib.Path(__file__).resolve().parent
import harness
import jars
import jvm
import verdict

RESULTS = jvm.WORK / "results"
# Several JVMs share a large class, in batches of this many methods.
BATCH_METHODS_MAX = 12
# How often a test with a known race is repeated at most, for one build.
RACE_REPEATS_MAX = 3


class TestClass(collections.namedtuple("TestClass", "area version name")):
    """A line of classes.txt."""

    def test(self, method):
        return f"{self.name.rpartition('.')[2]}.{method}"


def write_json(path, value):
    """An interruption leaves the old file or the new one."""
    partial = path.with_suffix(".partial")
    partial.write_text(json.dumps(value, indent=1))
    partial.rename(path)


def expectations():
    differences = pathlib.Path(harness.ROOT, "docs", "reference", "KAFKA_DIFFERENCES.md").read_text()
    try:
        return verdict.Expectations((HERE / "expected_failures.txt").read_text(), differences)
    except ValueError as error:
        sys.exit(f"expected_failures.txt: {error}")


def discover():
    """Return {test: (TestClass, method)} for classes.txt. A published class never changes, so its list is kept."""
    lines = (HERE / "classes.txt").read_text().splitlines()
    classes = [TestClass(*line.split()) for line in lines if line and not line.startswith("#")]

    methods = {}
    for version in jars.KAFKA:
        path = jvm.WORK / f"methods-{version}.json"
        known = methods[version] = json.loads(path.read_text()) if path.exists() else {}
        missing = [each.name for each in classes if each.version == version and each.name not in known]
        if not missing:
            continue

        with jvm.Jvm(jvm.prepare(version)) as java:
            try:
                known.update({name: sorted({event["method"] for event in java.ask("list", name)}) for name in missing})
            except jvm.Ended:
                sys.exit(f"{java.take_log()[-3000:]}\ncannot list the tests of Kafka {version}")
        write_json(path, known)

    return {each.test(method): (each, method) for each in classes for method in methods[each.version][each.name]}


def select(tests, names):
    """The tests that these areas, classes or methods name; all without a name."""
    selected = {}
    for name in names or ["*"]:
        found = {
            test: (owner, method)
            for test, (owner, method) in tests.items()
            if fnmatch.filter([owner.area, test.partition(".")[0], test], name)
        }
        if not found:
            sys.exit(f"'{name}' is no area, class or Class.method of {HERE / 'classes.txt'}")
        selected.update(found)
    return selected


class Suite:
    """Runs tests, and keeps the latest result of each with the build that it belongs to."""

    def __init__(self, expected, build):
        self.expected, self.build = expected, build

    def stored(self, test):
        path = RESULTS / f"{test}.json"
        return json.loads(path.read_text()) if path.exists() else {"build": None, "runs": []}

    def problems(self, test):
        return self.expected.judge(test, self.stored(test)["runs"])[1]

    def is_due(self, test):
        """An unexpected result stays too: repeating it by default would hide a fault that occurs by chance."""
        return self.stored(test)["build"] != self.build

    def may_have_lost_race(self, test):
        """Whether a test with a known race gets another attempt. A race in a test explains no crash of a node."""
        result = self.stored(test)
        if test not in self.expected.races or self.is_due(test) or result.get("repeats", 0) >= RACE_REPEATS_MAX:
            return False
        return bool(self.problems(test)) and all(run["status"] != "broken" for run in result["runs"])

    def store(self, test, runs, log, seconds=0):
        repeats, earlier = 0, []
        if not self.is_due(test):
            previous, problems = self.stored(test), self.problems(test)
            repeats = previous.get("repeats", 0) + bool(problems)
            earlier = previous["earlier"] + problems

        result = {"build": self.build, "seconds": round(seconds), "runs": runs, "repeats": repeats, "earlier": earlier}
        write_json(RESULTS / f"{test}.json", result)

        log_file = RESULTS / f"{test}.log"
        if not earlier:
            log_file.unlink(missing_ok=True)
        if any(run["status"] in ("failed", "broken") for run in runs):
            log_file.write_text(log)
        print(f"{'UNEXPECTED' if self.problems(test) else 'ok':10} {seconds:4.0f} s  {test}\n", end="", flush=True)

    def run(self, tests, jobs):
        by_class = collections.defaultdict(list)
        for owner, method in tests:
            by_class[owner].append(method)

        prepare = functools.cache(jvm.prepare)
        batches = collections.defaultdict(queue.SimpleQueue)  # by class path
        for owner, methods in by_class.items():
            for first in range(0, len(methods), BATCH_METHODS_MAX):
                batches[prepare(owner.version)].put((owner, methods[first : first + BATCH_METHODS_MAX]))

        workers = [threading.Thread(target=self.work, args=[batches], daemon=True) for _ in range(jobs)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join()

    def repeat_races(self, tests):
        """Repeat each failed test with a known race while no other test runs: most need a busy machine to fail."""
        for test, owner_and_method in tests.items():
            for _ in range(RACE_REPEATS_MAX):
                if self.may_have_lost_race(test):
                    self.run([owner_and_method], jobs=1)

    def work(self, batches):
        """Use a JVM for as many batches as possible: its start costs more than most tests."""
        for class_path, waiting in batches.items():
            batch = take(waiting)
            while batch:
                with jvm.Jvm(class_path) as java:
                    while batch and self.run_batch(java, *batch):
                        batch = take(waiting)

    def run_batch(self, java, owner, methods):
        """Remove each method from the list when it has a result. Returns False if the rest needs a new JVM."""
        runs, whole_batch = collections.defaultdict(list), list(methods)
        method, began = "", time.monotonic()
        try:
            for event in java.ask("run", owner.name, *methods) if methods else []:
                kind, method = event.pop("event"), event.pop("method")
                if kind == "run":
                    runs[method].append(event)
                elif kind == "end" and method in methods:
                    self.store(owner.test(method), runs[method], java.take_log(), time.monotonic() - began)
                    methods.remove(method)
                    began = time.monotonic()
        except jvm.Ended as error:
            log = java.take_log()
            for lost in [method] if method in methods else whole_batch:
                self.store(owner.test(lost), [{"variant": 0, "status": "broken", "details": [str(error)]}], log)
                methods[:] = [other for other in methods if other != lost]
            return False

        # A result of the class itself, such as a failed setup or a crash of its shared nodes, applies to each method.
        if runs[""]:
            log = java.take_log()
            for method in whole_batch:
                self.store(owner.test(method), runs[""], log)
        return True

    def report(self, tests):
        """Print the verdict, and return whether it is good."""
        counts = collections.defaultdict(collections.Counter)
        left_out, problems, stale = collections.Counter(), [], 0
        for test, (owner, _) in tests.items():
            if reason := self.expected.exclusion(test):
                left_out[f"methods ({reason})"] += 1
                continue

            result = self.stored(test)
            columns, found = self.expected.judge(test, result["runs"])
            counts[owner.area] += columns
            problems += found
            for problem in result.get("earlier", []):
                print(f"Before it was repeated: {problem}")
            stale += result["build"] not in (self.build, None)
            left_out.update(f"runs ({run['details'][0]})" for run in result["runs"] if run["status"] == "skipped")

        if stale:
            problems.append(f"{stale} results belong to another build")
        print(f"\n{verdict.table(counts)}")
        for reason, count in sorted(left_out.items()):
            print(f"Not counted, {reason}: {count}")
        print("", *problems, f"{'FAILED' if problems else 'Passed'}. Results and logs are in {RESULTS}", sep="\n")
        return not problems


def take(waiting):
    try:
        return waiting.get_nowait()
    except queue.Empty:
        return None


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="an area, a class or Class.method; * is a wildcard (default: all)")
    parser.add_argument("--jobs", type=int, default=3 * os.cpu_count(), help="JVMs at a time (default: 3 per core)")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--again", action="store_true", help="also run tests that have a result of this build")
    mode.add_argument("--unexpected", action="store_true", help="run only tests whose last result was unexpected")
    mode.add_argument("--verdict", action="store_true", help="run nothing, and judge the stored results")
    args = parser.parse_args()

    expected = expectations()
    RESULTS.mkdir(parents=True, exist_ok=True)
    tests = discover()
    if unknown := expected.unknown(tests):
        sys.exit(f"expected_failures.txt: no such tests: {', '.join(unknown)}")
    tests = select(tests, args.names)

    libraries = sorted(glob.glob(os.path.join(harness.BUILD, "lib", "**", "*.so"), recursive=True))
    suite = Suite(expected, jvm.digest([harness.DAEMON, *libraries, *jvm.SOURCES]))
    if not args.verdict:
        is_due = suite.problems if args.unexpected else suite.is_due
        allowed = [test for test in tests if not expected.exclusion(test)]
        suite.run([tests[test] for test in allowed if args.again or is_due(test)], args.jobs)
        suite.repeat_races(tests)
    return 0 if suite.report(tests) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except unittest.SkipTest as no_jars:
        sys.exit(str(no_jars))
    except KeyboardInterrupt:
        sys.exit("interrupted; the same command continues")
