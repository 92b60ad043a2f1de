#!/usr/bin/env python3
"""Run parts of `make test-full`, and print the latest result of every part.

    tools/full_suite.py BUILD [--jobs N] [--list | --check] [PART...]

BUILD/full/PART keeps the output of a part and the names of its passed tests. Until the source changes, these tests are
not repeated. Different parts can run at the same time. The status is 1 if one of the selected parts has failed.
"""

import argparse
import fcntl
import hashlib
import json
import os
import re
import subprocess
import sys
import time
from pathlib import Path

# A test belongs to the first part that matches the start of its name. Divide a part that takes over 40 minutes on two
# cores.
TEST_PARTS = {
    "sim-mutants": r"sim_mutant",
    "sim-transactions": r"sim_.*(transactions|queues)",
    "sim": r"sim_",
    "conformance": r"conformance_|test_",
    "chaos-cluster": r"chaos_(cluster|groups|copy)",
    "chaos-lasting": r"chaos_lasting",
    "chaos-disks": r"chaos_(real_disks|disk_full)",
    "chaos-node": r"chaos_",
    "cluster": r"cluster_|groups_|upgrade_",
    "security": r"security_",
    "node": r"",
}

# tools/lint.sh itself remembers which files were clean.
COMMAND_PARTS = {
    "lint": 'LINT=all tools/lint.sh "$BUILD"',
    "analyze": 'LINT=all tools/lint.sh "$BUILD" analyze',
    "asan": "env -u STREAMIT_TEST_FULL make --no-print-directory test-asan",
    "fuzz": "make --no-print-directory fuzz",
}

PARTS = [*TEST_PARTS, *COMMAND_PARTS]
TEST_RESULT = re.compile(r" *\d+/\d+ Test +#\d+: (\S+) [ .*]*(\w+)")


def git(*args):
    return subprocess.check_output(["git", *args])


def source_version():
    """The commit, followed by a hash of the uncommitted changes if there are any."""
    commit = git("rev-parse", "HEAD").decode()[:8]

    changes = git("diff", "--binary", "HEAD")
    for name in git("ls-files", "-z", "--others", "--exclude-standard").split(b"\0"):
        if os.path.isfile(name):
            changes += name + git("hash-object", "--", name)

    return f"{commit}+{hashlib.sha256(changes).hexdigest()[:6]}" if changes else commit


def is_long(test):
    """Whether this test of ctest's JSON list does more here than in .ci/run."""
    labels = next((each["value"] for each in test["properties"] if each["name"] == "LABELS"), [])
    if "full" in labels or "long_form" in labels:
        return True

    # Without sanitizers, the test of the whole script includes the cases of streamit_release_cases.
    if test["name"].endswith("_release"):
        return False

    scripts = [Path(word) for word in test.get("command", []) if word.endswith(".py")]
    return any(re.search(rb"\bharness\.FULL\b", script.read_bytes()) for script in scripts)


def part_of(name):
    return next(part for part, pattern in TEST_PARTS.items() if re.match(pattern, name))


class Part:
    def __init__(self, build, name):
        self.build, self.name = build, name
        self.folder = build / "full" / name
        self.folder.mkdir(parents=True, exist_ok=True)
        self.state = self.load()

        # ctest writes its logs where it starts, so each part starts it in its own folder.
        self.ctest = ["ctest", "--test-dir", self.folder, "-C", "full"]

    def load(self):
        try:
            return json.loads((self.folder / "state.json").read_text())
        except FileNotFoundError:
            return {"source": "-", "result": "not run", "seconds": 0, "tests": {}}

    def save(self, **changes):
        self.state.update(changes)
        (self.folder / "state.new").write_text(json.dumps(self.state))
        (self.folder / "state.new").replace(self.folder / "state.json")

    def tests(self):
        if self.name in COMMAND_PARTS:
            return [self.name]

        (self.folder / "CTestTestfile.cmake").write_text(f'subdirs("{self.build}")\n')
        tests = json.loads(subprocess.check_output([*self.ctest, "--show-only=json-v1"]))["tests"]
        return [test["name"] for test in tests if part_of(test["name"]) == self.name and is_long(test)]

    def execute(self, command, jobs):
        """Run the command, and save the result of each test as soon as it ends. Returns whether it has succeeded."""
        began = time.monotonic() - self.state["seconds"]
        env = {**os.environ, "STREAMIT_TEST_FULL": "1", "BUILD": str(self.build), "JOBS": str(jobs)}
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "errors": "replace"}

        with open(self.folder / "output.log", "a") as log, subprocess.Popen(command, env=env, **output) as process:
            for line in process.stdout:
                if result := TEST_RESULT.match(line):
                    self.state["tests"][result[1]] = result[2]
                    self.save(seconds=time.monotonic() - began)

                for file in log, sys.stdout:
                    print(line, end="", file=file, flush=True)

        self.save(seconds=time.monotonic() - began)
        return process.returncode == 0

    def run(self, source, jobs):
        """Run the tests that have not passed with this source. The caller holds the lock of the part."""
        self.state = self.load()
        if self.state["source"] != source:
            self.state.update(source=source, seconds=0, tests={})
            (self.folder / "output.log").unlink(missing_ok=True)

        self.save(result="unfinished")
        tests = self.tests()
        remaining = [name for name in tests if self.state["tests"].get(name) != "Passed"]

        if not tests:
            print(f"{self.build} has no tests for this part: is it a build folder?")
            passed = False
        elif not remaining:
            passed = True
        elif self.name in COMMAND_PARTS:
            passed = self.execute(["sh", "-c", COMMAND_PARTS[self.name]], jobs)
            self.state["tests"][self.name] = "Passed" if passed else "Failed"
        else:
            selection = ["--no-tests=error", "-R", f"^({'|'.join(remaining)})$"]
            passed = self.execute([*self.ctest, *selection, "-j", str(jobs), "--output-on-failure"], jobs)

        self.save(result="passed" if passed else "FAILED")


def print_table(build):
    print(f"\n{'part':18}{'result':12}{'commit':17}{'time':>9}")
    for name in PARTS:
        state = Part(build, name).state
        notes = "".join(f"  {test}: {result}" for test, result in state["tests"].items() if result != "Passed")
        print(f"{name:18}{state['result']:12}{state['source']:17}{state['seconds'] / 60:5.1f} min{notes}")


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0], allow_abbrev=False)
    parser.add_argument("build", type=lambda path: Path(path).resolve())
    parser.add_argument("parts", nargs="*", help="default: all")
    parser.add_argument("--jobs", type=int, default=os.cpu_count(), help="tests that run at the same time")
    parser.add_argument("--list", action="store_true", help="only list the tests and the results")
    parser.add_argument("--check", action="store_true", help="only check the names of the parts")
    args = parser.parse_intermixed_args()

    if unknown := [name for name in args.parts if name not in PARTS]:
        parser.error(f"unknown part {unknown[0]}; the parts are: {' '.join(PARTS)}")
    if args.check:
        return 0

    source, failed = source_version(), False
    try:
        for name in args.parts or PARTS:
            part = Part(args.build, name)
            if args.list:
                print(f"{name}:", *part.tests())
                continue

            print(f"\n==== test-full: {name}", flush=True)
            with open(part.folder / "lock", "w") as lock:
                fcntl.flock(lock, fcntl.LOCK_EX)
                part.run(source, args.jobs)
            failed |= part.state["result"] != "passed"
    except KeyboardInterrupt:
        failed = True

    print_table(args.build)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
