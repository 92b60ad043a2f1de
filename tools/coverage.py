#!/usr/bin/env python3
"""tools/coverage.py BUILD: print which share of the product's lines and branches has run, by folder.

BUILD was configured with STREAMIT_COVERAGE. BUILD/report/ gets the table, and a copy of each source file with the count
of each line: `#####` marks a line that never ran, and `*` a line with a branch that was never taken.
"""

import collections
import json
import pathlib
import shutil
import subprocess
import sys

ROOT = pathlib.Path(__file__).resolve().parent.parent
PRODUCT = ("broker/", "client/", "kernel/", "lib/", "plugins/", "programs/", "sdk/")
TEST_CODE = ("plugins/peer_sim/", "programs/conformance/", "sdk/fault/")


class Line:
    """The counts of a source line, summed over all objects that contain it."""

    def __init__(self):
        self.count = 0
        self.branches = collections.Counter()

    def add(self, measured):
        # A count can be negative if a thread still ran while its process wrote the counters.
        self.count += max(measured["count"], 0)
        for index, branch in enumerate(measured["branches"]):
            self.branches[index] += max(branch["count"], 0)

    def mark(self):
        if self.count == 0:
            return "##### "
        return f"{self.count}{' ' if all(self.branches.values()) else '*'}"


def is_product(name):
    return name.startswith(PRODUCT) and not name.startswith(TEST_CODE) and "/tests/" not in name


def measure(build):
    """Returns {file: {line number: Line}}. Every object has a .gcno file, so code that never ran is included."""
    files = collections.defaultdict(lambda: collections.defaultdict(Line))

    for notes in build.rglob("*.gcno"):
        gcov = subprocess.run(
            ["gcov", "--branch-probabilities", "--json-format", "--stdout", notes], capture_output=True
        )
        if gcov.returncode != 0:
            sys.exit(f"gcov cannot read the counters of {notes}:\n{gcov.stderr.decode()}")

        for source in json.loads(gcov.stdout)["files"]:
            path = (build / source["file"]).resolve()
            name = str(path).removeprefix(f"{ROOT}/")
            if is_product(name) and path.exists():
                for line in source["lines"]:
                    files[name][line["line_number"]].add(line)

    return files


def annotate(name, lines, report):
    target = report / f"{name}.txt"
    target.parent.mkdir(parents=True, exist_ok=True)

    with open(ROOT / name, encoding="utf-8") as source, open(target, "w", encoding="utf-8") as out:
        for number, text in enumerate(source, 1):
            mark = lines[number].mark() if number in lines else ""
            out.write(f"{mark:>12}| {text}")


def share(counts):
    percent = f"{sum(count > 0 for count in counts) / len(counts):.1%}" if counts else "-"
    return f"{len(counts):10}{percent:>8}"


def table(files):
    folders = collections.defaultdict(list)
    for name, lines in files.items():
        for folder in ("/".join(name.split("/")[:-1][:2]), "total"):
            folders[folder] += lines.values()

    text = f"{'folder':30}{'lines':>10}{'run':>8}{'branches':>10}{'taken':>8}\n"
    for folder, lines in sorted(folders.items()):
        branches = [count for line in lines for count in line.branches.values()]
        text += f"{folder:30}{share([line.count for line in lines])}{share(branches)}\n"
    return text


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)

    build = pathlib.Path(sys.argv[1])
    if not any(build.rglob("*.gcda")):
        sys.exit(f"{build} has no counters: no test has run there. Use `make coverage`.")
    files = measure(build)

    report = build / "report"
    shutil.rmtree(report, ignore_errors=True)
    for name, lines in files.items():
        annotate(name, lines, report)

    summary = table(files)
    (report / "summary.txt").write_text(summary, encoding="utf-8")
    print(f"{summary}\nThe count of each line is in {report}/.")


if __name__ == "__main__":
    main()
