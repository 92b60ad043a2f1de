"""Compares results with expected_failures.txt, and counts them.

A test is "Class.method". Its result is a list of runs, one for each variant: {"variant", "status", "details"}. The
status is passed, failed, skipped or broken. A broken run, such as one with a crashed node, can never be expected.
"""

import collections
import fnmatch
import re

REASONS = ("inside", "wording", "row", "not run", "race")
COLUMNS = {
    "passed": "passed",
    "inside": "need Kafka's internals",
    "wording": "wording",
    "row": "listed difference",
    "unexpected": "unexpected",
}


class Expectations:
    """The file of expected failures. Raises ValueError for a mistake in it."""

    def __init__(self, text, differences):
        self.failures = {}  # the kind of the reason, by "Class.method" or "Class.method[variant]"
        self.exclusions = {}  # the reason, by a pattern of tests
        self.races = set()  # the tests that can fail by chance, as "Class.method"
        rows = [line for line in differences.splitlines() if line.startswith("| ")]

        kind = reason = None
        for number, line in enumerate(text.splitlines(), 1):
            entry = line.strip()
            if not entry or entry.startswith("#"):
                continue

            if not line.startswith(" "):
                kind, _, reason = entry.partition(": ")
                if kind not in REASONS or not reason:
                    raise ValueError(f"line {number}: expected one of {', '.join(REASONS)}, a colon, and a reason")
                if kind == "row" and sum(reason in row for row in rows) != 1:
                    raise ValueError(f"line {number}: not exactly one row of KAFKA_DIFFERENCES.md has '{reason}'")
            elif kind == "not run":
                self.exclusions[entry] = reason
            elif kind == "race":
                self.races.add(entry)
            elif kind is None or entry in self.failures or not re.fullmatch(r"\w+\.\w+(\[\d+\])?", entry):
                raise ValueError(f"line {number}: '{entry}' must be one test, listed once, below its reason")
            else:
                self.failures[entry] = kind

    def exclusion(self, test):
        """Why the test must not run, or None."""
        return next((why for pattern, why in self.exclusions.items() if fnmatch.fnmatchcase(test, pattern)), None)

    def unknown(self, tests):
        """The entries that name none of these tests."""
        failures = [entry for entry in self.failures if entry.partition("[")[0] not in tests]
        exclusions = [pattern for pattern in self.exclusions if not fnmatch.filter(tests, pattern)]
        return failures + exclusions + sorted(self.races.difference(tests))

    def judge(self, test, runs):
        """Return the counts of the runs by column, and a line for each thing that fails the suite."""
        counts, problems = collections.Counter(), []
        unused = {entry for entry in self.failures if entry.partition("[")[0] == test}
        for run in runs:
            if run["status"] == "skipped":
                continue

            name = f"{test}[{run['variant']}]" if run["variant"] else test
            kind = self.failures.get(name) or self.failures.get(test)
            unused -= {name, test}
            if run["status"] == ("failed" if kind else "passed"):
                counts[kind or "passed"] += 1
            else:
                counts["unexpected"] += 1
                detail = run["details"][0][:300] if run["details"] else "remove it from the expected failures"
                problems.append(f"{name} {run['status']}: {detail}")

        if not runs:
            return counts, [f"{test} has no result"]
        return counts, problems + [f"{entry} is an expected failure, but did not run" for entry in sorted(unused)]


def table(counts_by_area):
    """The counts as a Markdown table, and the share that has passed."""
    total = sum(counts_by_area.values(), collections.Counter())
    rows = [["area", "runs", *COLUMNS.values()], ["---"] * (2 + len(COLUMNS))]
    for area, counts in [*counts_by_area.items(), ("all", total)]:
        rows.append([area, f"{counts.total():,}", *(f"{counts[column]:,}" for column in COLUMNS)])

    share = 100 * total["passed"] / max(1, total.total() - total["inside"])
    lines = "".join(f"| {' | '.join(row)} |\n" for row in rows)
    return f"{lines}\nOf the runs that do not need Kafka's internals, {share:.1f} % pass."
