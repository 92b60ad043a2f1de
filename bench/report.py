"""The figures of a script that has no table of rounds: printed as they come, and written to the results on request."""

import argparse
import contextlib

import measure
import page
import run
import table


def parser(description):
    """With the options of all such scripts."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("--dir", help="make the data folder here: which disk is measured")
    parser.add_argument("--write", action="store_true", help="merge into bench/results.json and BUILD/RESULTS.md")
    return parser


class Report:
    """A report has parts. Each replaces only itself in the results, as soon as it is complete."""

    def __init__(self, name, title, settings, folder, write):
        self.name, self.title, self.settings, self.write = name, title, settings, write
        self.folder = folder
        self._figures = []

    @contextlib.contextmanager
    def part(self, name, settings):
        """`settings` says in a few words what is measured, and with which arguments."""
        print(settings, flush=True)
        self._figures = []
        yield
        if self.write:
            self._publish(name, {"settings": settings, "figures": self._figures})

    def add(self, figure, value, unit=""):
        print(f"  {figure}: {table.number(value)} {unit}".rstrip(), flush=True)
        self._figures.append([figure, float(f"{value:.5g}"), unit])

    def _publish(self, name, part):
        entry = run.stored(self.name, {"facts": {}, "rows": {}})
        entry["facts"][name], entry["rows"][name] = dict(measure.machine(self.folder)), part

        run.publish(self.name, self.title, self.settings, *page.report_table(entry), entry)
