#!/usr/bin/env tests/python
"""The benchmark: StreamIt, its peers and bare programs, in turns.

    bench/run.py BUILD [--rows GROUP,...] [--rounds N] [--write] [--profile] [--dir FOLDER] [--quick] [--json FILE]

A group of rows is measured in rounds. In each round a figure is measured right beside what it is compared with, so that
both meet the machine in the same state. `--rows list` names the groups; the modules in SETS define them.
README.md has the method.

With --write, each group replaces its own entry in results.json when it is done, and the documents are written from that
file. Processes die with this one, and the folder is removed however it ends.
"""

import argparse
import contextlib
import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time

HERE = os.path.dirname(os.path.abspath(__file__))
if __name__ == "__main__" and len(sys.argv) > 1 and not sys.argv[1].startswith("-"):
    os.environ["STREAMIT_BUILD"] = sys.argv.pop(1)  # what is imported below looks for the programs there

import capacity
import durable
import figures
import kafka_tools
import loads
import measure
import page
import rows
import table
import transactions
from measure import Failure, Skipped, harness

SETS = {
    "figures": figures.GROUPS,
    "more": rows.GROUPS,
    "transactions": transactions.GROUPS,
    "kafka-tools": kafka_tools.GROUPS,
    "capacity": capacity.GROUPS,
    "durable": durable.GROUPS,
}
GROUPS = tuple(group for groups in SETS.values() for group in groups)
RESULTS = os.path.join(HERE, "results.json")
BEGIN, END = "<!-- written by bench/run.py -->", "<!-- end of run.py -->"
SYMBOLS = 10  # of a profile


# ---- measuring


def measure_rounds(bench, group, count):
    rounds = []
    with bench.group():
        for number in range(count):
            print(f"{group.name}: round {number + 1} of {count}", file=sys.stderr, flush=True)
            # The other groups watch each of their loads.
            with bench.round(number) as values, bench.watch(
                "round"
            ) if group in rows.GROUPS else contextlib.nullcontext():
                try:
                    group.measure(bench)
                except Skipped as why:
                    bench.skipped["native"] = " ".join(str(why).split())
            rounds.append(values)
    return rounds


def top_symbols(path):
    """The symbols with the most samples of a recording, as "12.3% name"; [k] stands before those of the kernel."""
    done = subprocess.run(
        ["perf", "report", "-i", path, "--stdio", "--no-children", "-g", "none", "--sort", "symbol"],
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
        timeout=120,
    )
    found = re.findall(r"^ *([\d.]+%) +(\[[k.]\]) (.*?)(?:  .*)?$", done.stdout, re.M)
    return [f"{percent} {'[k] ' if where == '[k]' else ''}{symbol}" for percent, where, symbol in found[:SYMBOLS]]


def profile(bench, group):
    """Measure a group once more under perf. Returns {"load, side": symbols}; the figures of this round are not used."""
    with tempfile.TemporaryDirectory(dir=bench.folder) as bench.perf:
        try:
            measure_rounds(bench, group, 1)
            return {
                ", ".join(name.split(".")[:2]): ", ".join(top_symbols(os.path.join(bench.perf, name)))
                for name in sorted(os.listdir(bench.perf))
            }
        finally:
            bench.perf = None


def measure_group(bench, group, options):
    """The entry of a group in results.json."""
    begin = time.monotonic()
    rounds = measure_rounds(bench, group, options.rounds or group.rounds)
    result = {
        "facts": {**dict(measure.machine(bench.folder)), "seconds": f"{time.monotonic() - begin:.0f}"},
        "rounds": rounds,
        "skipped": bench.skipped,
    }
    if options.profile and shutil.which("perf"):
        result["profiles"] = profile(bench, group)
    return result


# ---- the report


def figure_lines(results):
    return [
        line
        for group in GROUPS
        if group.name in results
        for row in group.rows
        for line in table.lines(row, results[group.name]["rounds"], results[group.name]["skipped"])
    ]


MACHINE_STATES = "The machine: the highest values of any round"


def tables(results, facts=("commit", "when", "seconds")):
    """(title, lines, head) of each table that has lines. `facts` are shown for each group."""
    found = [(group, results[group.name]) for group in GROUPS if group.name in results]
    machines = dict.fromkeys(
        tuple(result["facts"][name] for name in ("machine", "kernel", "file system")) for _, result in found
    )
    every = [
        ("Figures", figure_lines(results), table.HEAD),
        (
            "Settings",
            [
                [group.name, str(len(result["rounds"])), *(result["facts"][name] for name in facts), group.settings]
                for group, result in found
            ],
            ["group", "rounds", *facts, "settings"],
        ),
        ("The machine", [list(machine) for machine in machines], ["machine", "kernel", "file system"]),
        (
            MACHINE_STATES,
            [line for group, result in found for line in table.machine_lines(group.name, result["rounds"])],
            table.MACHINE_HEAD,
        ),
        (
            "Profiles",
            [
                [group.name, load, symbols.replace("|", "/")]
                for group, result in found
                for load, symbols in result.get("profiles", {}).items()
            ],
            ["group", "load", "symbols with the most samples"],
        ),
    ]
    return [one for one in every if one[1]]


def section(results):
    """For RESULTS.md. Its figures name the disturbed rounds; what disturbed them is in results.json. The groups of
    durable.py are only in PERFORMANCE.md."""
    on_page = {group.name for group in durable.GROUPS}
    shown = {name: result for name, result in results.items() if name not in on_page}
    stored = [one for one in tables(shown, ("commit", "when")) if one[0] != MACHINE_STATES]
    return (
        "\n\n".join([BEGIN, *(f"## {title}\n\n{table.markdown(lines, head)}" for title, lines, head in stored), END])
        + "\n"
    )


def merge(path, new):
    """Replace the entries of these groups in a file of results. Returns all its entries."""
    results = {**(json.loads(harness.read(path)) if os.path.exists(path) else {}), **new}
    names = dict.fromkeys([*(group.name for group in GROUPS), *results])  # other scripts have entries too
    with open(path, "w", encoding="utf-8") as file:
        file.write(
            "{\n" + ",\n".join(f'"{name}": {json.dumps(results[name])}' for name in names if name in results) + "\n}\n"
        )
    return results


def write(new):
    results = merge(RESULTS, new)
    measure.write_section(section(results))
    page.write(results)


def stored(name, default):
    """An entry of results.json."""
    return json.loads(harness.read(RESULTS)).get(name, default)


def publish(name, title, settings, lines, head, entry):
    """Write the entry of another script into results.json, and rewrite the documents. entry["facts"] has
    measure.machine() for each of its rows."""
    page.write(merge(RESULTS, {name: entry}))
    parts = [f"## {title}", settings, table.markdown(lines, head), page.measured(entry["facts"])]
    marks = f"<!-- {name}: written by bench/{os.path.basename(sys.argv[0])} -->", f"<!-- end of {name} -->"
    measure.write_section("\n\n".join([marks[0], *parts, marks[1]]) + "\n")


# ---- the whole


def chosen(text):
    """The groups of --rows, in their own order."""
    if text == "list":
        for name, groups in SETS.items():
            print(f"{name}:", *(f"  {group.name:18}{group.settings}" for group in groups), sep="\n")
        sys.exit(0)
    known = {**SETS, **{group.name: [group] for group in GROUPS}}
    for name in text.split(","):
        if name not in known:
            sys.exit(f"bench: --rows: no group {name!r}; there are {', '.join(known)}")
    return [group for group in GROUPS if any(group in known[name] for name in text.split(","))]


def arguments():
    parser = argparse.ArgumentParser(
        prog="bench/run.py BUILD",
        description="StreamIt beside its peers and the limits of this machine.",
        allow_abbrev=False,
    )
    parser.add_argument(
        "--rows", default=",".join(SETS), metavar="GROUP,...", help="only these groups; `list` names them"
    )
    parser.add_argument(
        "--rounds", type=int, help="of each group (default: 5 or 7 for tail latencies, 3 for most others)"
    )
    parser.add_argument("--dir", help="make the data folder here: which disk is measured")
    parser.add_argument(
        "--write",
        action="store_true",
        help="merge into bench/results.json; write BUILD/RESULTS.md and docs/PERFORMANCE.md",
    )
    parser.add_argument("--json", metavar="FILE", help="merge every value of every round into this file")
    perf = parser.add_mutually_exclusive_group()
    perf.add_argument("--profile", action="store_true", help="measure each group once more under perf")
    perf.add_argument(
        "--perf", metavar="FOLDER", help="record StreamIt with perf in every round, and keep the last recordings here"
    )
    parser.add_argument("--no-kafka", action="store_true", help="skip Apache Kafka")
    parser.add_argument("--priority", action="store_true", help="on a busy machine: go before others (root)")
    parser.add_argument(
        "--quick",
        action="store_true",
        default=os.environ.get("BENCH_QUICK") == "1",
        help="prove that it works (BENCH_QUICK=1); the figures mean nothing",
    )

    synced = parser.add_argument_group("for the groups of --rows durable")
    synced.add_argument("--seconds", type=float, default=2, help="of a load in each round (default: %(default)s)")
    synced.add_argument("--beside", metavar="BUILD", help="compare with another build of StreamIt")
    synced.add_argument(
        "--players",
        type=lambda text: text.split(","),
        metavar="PLAYER,...",
        help=f"only these of {','.join(durable.PLAYERS)}",
    )

    options = parser.parse_args()
    if options.seconds <= 0:
        parser.error("--seconds: more than 0")
    if not set(options.players or ()) <= set(durable.PLAYERS):
        parser.error(f"--players: choose from {','.join(durable.PLAYERS)}")
    if options.beside and not os.access(os.path.join(options.beside, "bin", "streamitd"), os.X_OK):
        parser.error(f"--beside: {options.beside} has no bin/streamitd")
    if options.write and (options.perf or options.players):
        parser.error("--write: the documents need all players, and figures without perf")
    if options.rounds is not None and options.rounds < 1:
        parser.error("--rounds: at least 1")
    if options.quick:
        options.rounds, options.write = options.rounds or 1, False
    return options


def measure_all(folder, groups, options):
    """Returns the results, and the errors of the groups that failed. The other groups go on."""
    plan = loads.Plan(options.quick, options.seconds, options.beside, options.players)
    bench, results, errors = loads.Bench(folder, plan, not options.no_kafka), {}, []
    if options.perf:
        os.makedirs(options.perf, exist_ok=True)
        bench.perf = os.path.abspath(options.perf)

    for group in groups:
        try:
            measure.need_disk(folder, 1e9 if options.quick else 8e9)
            results[group.name] = measure_group(bench, group, options)
        except (Failure, AssertionError, OSError, ValueError, KeyError, subprocess.SubprocessError) as error:
            errors.append(f"bench: {group.name}: {error}")
            print(errors[-1], file=sys.stderr, flush=True)
            bench.stop_servers()
            continue
        if options.json:
            merge(options.json, results)
        if options.write:
            write(results)
    bench.stop_servers()
    return results, errors


def main():
    options = arguments()
    groups = chosen(options.rows)
    for path in (harness.DAEMON, harness.CLI, measure.program("raw_sleep"), measure.program("raw_kafka")):
        if not os.access(path, os.X_OK):
            sys.exit(f"bench: {path} is missing: run `ninja -C {harness.BUILD} programs bench_tools`")
    if options.priority:
        measure.go_first()
    try:
        with measure.workplace(options.dir) as folder:
            results, errors = measure_all(folder, groups, options)
    except KeyboardInterrupt:
        sys.exit(130)
    print("\n\n".join(table.plain(lines, head) for _, lines, head in tables(results)))
    if options.quick:
        print("\n--quick: so little was measured that no figure here means anything")
    sys.exit("\n".join(errors) or 0)


if __name__ == "__main__":
    main()
