#!/usr/bin/env python3
"""Print one line with the tests that have skipped cases in the latest run of ctest, and the number of these cases.

    tools/skipped.py BUILD...

ctest shows a test as passed if some of its cases have run, so this reads the output of the tests from its log.
"""

import re
import sys
from collections import Counter
from pathlib import Path

LOG = "Testing/Temporary/LastTest.log"
TEST_START = re.compile(r"^\d+/\d+ Test: (\S+)$", re.M)

# The totals of unittest and of cmocka.
SKIPPED_TOTAL = re.compile(r"^(?:OK|FAILED) \(.*skipped=(\d+)|^\[  SKIPPED \] (?:.*: )?(\d+) test\(s\)", re.M)

# One case of streamit-conform, or of a script. A case for a feature that the plugin lacks runs on no machine, so it
# does not count.
SKIPPED_CASE = re.compile(r"^SKIP \S+ (?!needs |only for |.*\bthe plugin (?:has|is|does|keeps) )|^skipped: ", re.M)


def skipped_cases(output):
    totals = sum(int(match[1] or match[2]) for match in SKIPPED_TOTAL.finditer(output))
    return totals + len(SKIPPED_CASE.findall(output))


def main():
    counts = Counter()
    for build in sys.argv[1:]:
        _, *parts = TEST_START.split(Path(build, LOG).read_text(errors="replace"))
        for name, output in zip(parts[::2], parts[1::2]):
            counts[name] += skipped_cases(output)

    listed = ", ".join(f"{count} in {name}" for name, count in sorted(counts.items()) if count)
    print(f"skipped cases: {listed or 'none'}")


if __name__ == "__main__":
    main()
