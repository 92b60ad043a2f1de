"""Figures as a table: medians of rounds, their spread, and their ratios to peers and bare programs."""

import dataclasses
import statistics
from typing import Callable, Optional, Tuple

HEAD = ["figure", "median", "lowest .. highest", "beside", "its median", "ratio", "disturbed rounds"]
MACHINE_HEAD = [
    "group",
    "load",
    "steal, %",
    "sleeper late, % of the time",
    "sleeper's longest delay, ms",
    "disk reads, MB",
    "disk writes, MB",
    "Kafka's compilers, cores",
    "other programs, cores",
    "disturbed rounds",
]
MACHINE = ("steal_pct", "late_pct", "late_max_ms", "read_mb", "written_mb", "compiler_cores", "other_cores")
DISTURBED = {"steal_pct": 3, "late_pct": 3, "compiler_cores": 0.25, "other_cores": 0.1}  # above these
WARM_PCT, WARM_READ_MB = 99, 20


@dataclasses.dataclass(frozen=True)
class Limit:
    """What a figure is compared with: a peer or a bare program."""

    text: str
    name: str  # in the values of a round
    choices: Optional[dict] = None  # {name: text}, instead of `name`: the one with the best median counts


@dataclasses.dataclass(frozen=True)
class Row:
    title: str
    unit: str
    name: str  # in the values of a round
    limits: Tuple[Limit, ...] = ()


@dataclasses.dataclass(frozen=True)
class Group:
    """Rows that are measured together."""

    name: str
    measure: Callable  # one round; takes a loads.Bench
    rounds: int
    settings: str
    rows: Tuple[Row, ...]


def number(value):
    """Three significant digits, without exponent."""
    if value >= 100:
        return f"{value:,.0f}"
    return f"{value:.1f}" if value >= 10 else f"{value:.2f}" if value >= 0.1 or value == 0 else f"{value:.3f}"


def median(rounds, name):
    return statistics.median(r[name] for r in rounds if name in r)


def spread(rounds, name):
    values = [r[name] for r in rounds if name in r]
    return f"{number(min(values))} .. {number(max(values))}"


def load_of(name):
    """The load that a value comes from: "kafka" for "kafka.p99". Values without a dot come from the whole round."""
    return name.partition(".")[0] if "." in name else "round"


def exceeds_limits(values, prefix=""):
    return any(values.get(prefix + name, 0) > most for name, most in DISTURBED.items())


def disturbed(values, load):
    """Did the machine disturb this load in this round?"""
    cached = values.get(f"{load}.cached_pct")
    cold = cached is not None and (cached < WARM_PCT or values.get(f"{load}.read_mb", 0) > WARM_READ_MB)
    return cold or exceeds_limits(values, f"{load}.")


def disturbed_cell(rounds, *loads):
    return ", ".join(str(i + 1) for i, values in enumerate(rounds) if any(disturbed(values, load) for load in loads))


def compare(row, limit, rounds, skipped):
    """The cells from "beside" to "disturbed rounds"."""
    names = [name for name in limit.choices or [limit.name] if any(r.get(name) for r in rounds)]
    if not names:
        why = skipped.get(load_of(next(iter(limit.choices or [limit.name]))), "not measured")
        return [limit.text, f"skipped: {why}", "", ""]
    name = (max if row.unit == "MB/s" else min)(names, key=lambda one: median(rounds, one))
    # Ratios are taken round by round, so that the state of the machine cancels out. What was measured once counts for
    # all rounds.
    ratios = [r[row.name] / (r.get(name) or median(rounds, name)) for r in rounds if row.name in r]
    ratio = statistics.median(ratios)
    return [
        f"{limit.text}: {limit.choices[name]}" if limit.choices else limit.text,
        number(median(rounds, name)),
        f"{number(ratio)} ({number(min(ratios))} .. {number(max(ratios))})",
        disturbed_cell(rounds, load_of(row.name), load_of(name)),
    ]


def lines(row, rounds, skipped):
    """The lines of a row, as lists of texts: one for each of its limits."""
    if not any(row.name in r for r in rounds):
        return [[row.title, "not measured", "", skipped.get(load_of(row.name), ""), "", "", ""]]
    own = [row.title, f"{number(median(rounds, row.name))} {row.unit}", spread(rounds, row.name)]
    others = [compare(row, limit, rounds, skipped) for limit in row.limits] or [
        [""] * 3 + [disturbed_cell(rounds, load_of(row.name))]
    ]
    return [(own if i == 0 else [""] * 3) + cells for i, cells in enumerate(others)]


def machine_lines(group, rounds):
    """For each load, the highest value of any round. results.json has every round."""
    loads = dict.fromkeys(load_of(name) for r in rounds for name in r if name.endswith(".steal_pct"))

    def cell(name):
        values = [r[name] for r in rounds if name in r]
        digits = 2 if name.endswith("cores") else 0 if name.endswith("mb") else 1
        return f"{max(values):.{digits}f}" if values else ""

    return [
        [group, load, *(cell(f"{load}.{name}") for name in MACHINE), disturbed_cell(rounds, load)] for load in loads
    ]


def plain(rows, head=None):
    """For a terminal."""
    head = head or HEAD
    widths = [max(len(row[i]) for row in [head] + rows) for i in range(len(head))]
    text = ["  ".join(cell.ljust(width) for cell, width in zip(row, widths)).rstrip() for row in [head] + rows]
    return "\n".join([text[0], "-" * max(map(len, text))] + text[1:])


def markdown(rows, head):
    text = ["| " + " | ".join(row) + " |" for row in [head] + rows]
    return "\n".join([text[0], "|" + " --- |" * len(head)] + text[1:])


def put(text, new):
    """The document with a section replaced, or added at its end. The section's first and last line are its marks."""
    marks = new.splitlines()
    before, found, rest = text.partition(marks[0])
    after = rest.partition(marks[-1])[2].lstrip("\n") if found else ""
    return before.rstrip("\n") + "\n\n" + new + ("\n" + after if after else "")
