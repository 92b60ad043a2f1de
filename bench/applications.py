#!/usr/bin/env tests/python
"""Many partitions under a load in the shape of applications: bench/applications.py BUILD [--rows ROW,...] [--beside
BUILD] [--write]

loads/application.go is the client of all systems. A row is NODESxPARTITIONS[-commit][@RATE], such as 3x100-commit or
3x1000@10000. StreamIt starts with an empty folder for each row. Kafka runs afterwards, and keeps running between rows
so that its code stays compiled. A round is one second of a continuous load. After the rounds, perf counts system calls;
that needs root.
It counts for five seconds in BUILD, which includes one refresh of consumer lag, and for one second in the other
systems.

--lasting runs other loads instead, which are long enough for the disk to take part. Each is one round, on servers that
were started for it.
"""

import argparse
import collections
import contextlib
import itertools
import os
import re
import shutil
import sys
import tempfile
import time

if __name__ == "__main__" and len(sys.argv) > 1 and not sys.argv[1].startswith("-"):
    os.environ["STREAMIT_BUILD"] = sys.argv.pop(1)  # what is imported below looks for the programs there

import franz
import measure
import page
import peers
import run
import table
from measure import Failure, Skipped, harness

import certificates  # in the path since measure was imported

RATE, SIZE = 5000, 200
ROWS = "1x1,1x100,1x1000,1x10000,1x100-commit,3x1,3x100,3x1000,3x10000,3x100-commit,3x1000@10000"
WARM_UP_S = 2
LAG_REFRESH_S = 5
SETTINGS = (
    f"A row is NODESxPARTITIONS. franz-go sends {RATE:,} records/s (or the rate after @) of {SIZE} B with random keys, from four producers "
    "with acks=all and a linger of 1 ms, to a group of four consumers. Every node has a replica of each partition. "
    "With `commit`, Kafka syncs too: it has flush.messages=1. Latency runs from the scheduled send to the consumer."
)
SYSTEMS = {"streamit": "StreamIt", "other": "the other build", "kafka": "Kafka"}
METRICS = {
    "p50": "p50, ms",
    "p99": "p99, ms",
    "cores": "servers, cores",
    "client_cores": "client, cores",
    "calls": "system calls / record",
    "opens": "opens / record",
    "reads": "file reads / record",
    "create_s": "creation and first records, s",
    "compiler_cores": "Kafka's compilers, cores",
}
EVENTS = {
    "raw_syscalls:sys_enter": "calls",
    "syscalls:sys_enter_openat": "opens",
    **{f"syscalls:sys_enter_{name}": "reads" for name in ("pread64", "preadv", "preadv2", "sendfile64")},
}
ROW_RATIOS = (("1x1000", "1x100"), ("3x1000", "3x100"))
BEGIN, END = "<!-- written by bench/applications.py -->", "<!-- end of applications.py -->"
Row = collections.namedtuple("Row", "name nodes partitions commit rate")

LASTING_LOADS = ("steady", "tls", "catch-up")
LASTING_PARTITIONS, LASTING_SIZE, LASTING_MB_PER_S = 12, 1000, 40
CATCH_UP_S = 10
LASTING_SETTINGS = (
    f"franz-go sends records of {LASTING_SIZE:,} B into {LASTING_PARTITIONS} partitions, with acks=all, to a group of four consumers. "
    "`tls` encrypts the connections of clients and replication. `catch-up` continues `steady`: the files are evicted from the "
    f"page cache, and another consumer reads them from the start, for at most {CATCH_UP_S} s. The latencies are those of the group."
)
LASTING_MACHINE = {
    "client_cores": "client, cores",
    "steal_pct": "steal, %",
    "late_pct": "sleeper late, %",
    "other_cores": "other programs, cores",
    "late_max_ms": "longest stall of a CPU, ms",
    "read_mb": "disk reads, MB",
    "written_mb": "disk writes, MB",
}
LASTING_METRICS = {**page.LASTING_METRICS, **LASTING_MACHINE}


def list_of(*choices):
    """An argument type: some of the choices, with commas between them."""

    def parse(text):
        if not set(text.split(",")) <= set(choices):
            raise argparse.ArgumentTypeError(f"choose from {','.join(choices)}")
        return text.split(",")

    return parse


def row_list(text):
    matches = [re.fullmatch(r"([13])x([1-9]\d*)(-commit)?(?:@([1-9]\d*))?", name) for name in text.split(",")]
    if not all(matches):
        raise argparse.ArgumentTypeError("a row is NODESxPARTITIONS[-commit][@RATE], with 1 or 3 nodes")
    return [Row(m[0], int(m[1]), int(m[2]), bool(m[3]), int(m[4] or RATE)) for m in matches]


# ---- measuring


@contextlib.contextmanager
def attempt(errors, what):
    """Add a failure of the block to `errors`, so that the other loads go on."""
    print(time.strftime("%T"), what, file=sys.stderr, flush=True)
    try:
        yield
    except (Failure, Skipped, AssertionError, OSError) as error:
        errors.append(f"bench: {what}: {error}")


def perf(servers, seconds, *args):
    """Run perf on all nodes."""
    return measure.run(
        ["perf", *args, "-p", ",".join(map(str, servers.pids().values())), "--", "sleep", str(seconds)]
    ).decode()


def system_calls(servers, rate, seconds):
    """Of all nodes, for each record that was scheduled. Empty if perf cannot count them."""
    counts = collections.Counter()
    try:
        for count, event in re.findall(
            r"^(\d+),,([\w:]+)", perf(servers, seconds, "stat", "-x,", "--log-fd", "1", "-e", ",".join(EVENTS)), re.M
        ):
            counts[EVENTS[event]] += int(count) / (rate * seconds)
    except (Failure, FileNotFoundError) as why:
        print(f"bench: system calls are not counted: {why}", file=sys.stderr)
    return counts


def measure_row(servers, row, options, count_s=1, profile=None):
    """The values of each round. The first also has what is measured once."""
    begin = time.monotonic()
    topic = row.name.replace("@", "-")
    servers.create(topic, row.partitions, servers.SYNC_CONFIG if row.commit else None)
    created_s = time.monotonic() - begin
    with franz.running_client(options.client, servers, topic, row.partitions, row.rate, SIZE) as client:
        first_s = measure.next_line(client)["first_s"]
        servers.warm_up(lambda: time.sleep(WARM_UP_S))
        rounds = [franz.one_round(servers, client) for _ in range(options.rounds)]
        rounds[0].update(system_calls(servers, row.rate, count_s), create_s=created_s + first_s)
        if profile:
            perf(servers, 1, "record", "-g", "-o", f"{profile}.{row.name}")
    return rounds


def measure_all(folder, options):
    """Returns {row: {system: rounds}}, and the errors of the rows that failed. The other rows go on."""
    results, errors = {row.name: {} for row in options.rows}, []

    compared = [row for row in options.rows if row.nodes * row.partitions <= options.replicas_max]
    for row in options.rows:
        sets = [f"broker.partitions_per_topic_max={max(row.partitions, 1000)}", *options.set]
        for system, build in (("streamit", harness.BUILD), ("other", row in compared and options.beside)):
            if build:
                harness.DAEMON = os.path.abspath(os.path.join(build, "bin", "streamitd"))
                with attempt(errors, f"{row.name}, {SYSTEMS[system]}"), contextlib.closing(
                    peers.StreamIt(tempfile.mkdtemp(dir=folder), row.nodes, sets)
                ) as servers:
                    own = {"count_s": LAG_REFRESH_S, "profile": options.profile} if system == "streamit" else {}
                    results[row.name][system] = measure_row(servers, row, options, **own)
    for nodes in () if options.no_kafka else sorted({row.nodes for row in compared}):
        with attempt(errors, f"start of Kafka, {nodes} node(s)"), contextlib.closing(
            peers.Kafka(tempfile.mkdtemp(dir=folder), nodes)
        ) as servers:
            # The topics stay, because a deletion would disturb the next row. So the smallest goes first.
            for row in sorted((row for row in compared if row.nodes == nodes), key=lambda row: row.partitions):
                with attempt(errors, f"{row.name}, Kafka"):
                    results[row.name]["kafka"] = measure_row(servers, row, options)
    return results, errors


# ---- loads that last


def lasting_round(servers, client, sleep_s, command=""):
    """A round, with what the disk and the hypervisor did meanwhile."""
    with measure.watch() as machine:
        begin = time.monotonic()
        values = franz.one_round(servers, client, sleep_s, command)
        seconds = time.monotonic() - begin
    return {**values, **machine, "seconds": seconds, "rate": values["records"] * LASTING_SIZE / 1e6 / seconds}


def evict(paths):
    """Pages that a server has mapped stay cached. So the report shows what the disk has read."""
    for path in paths:
        with open(path, "rb") as file:
            os.fdatasync(file)
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)


def lasting_loads(servers, options):
    """Yields the name and the values of each load on these servers."""
    topic = "lasting"
    servers.create(topic, LASTING_PARTITIONS)
    rate = options.mb_per_s * 1_000_000 // LASTING_SIZE

    with franz.running_client(options.client, servers, topic, LASTING_PARTITIONS, rate, LASTING_SIZE) as client:
        measure.next_line(client)
        servers.warm_up(lambda: time.sleep(WARM_UP_S))
        yield "tls" if servers.ca else "steady", lasting_round(servers, client, options.seconds)

        if "catch-up" in options.lasting and not servers.ca:
            evict(servers.segments(topic, "*"))
            time.sleep(WARM_UP_S)  # the records that the eviction has delayed do not count
            yield "catch-up", lasting_round(servers, client, 0, f"catch-up {CATCH_UP_S}")


def lasting_servers(folder, system, nodes, tls, options):
    os.sync()  # the disk finishes with the files of the last load
    warm_up_s = peers.WARM_UP_MAX_S * nodes if system == "kafka" else WARM_UP_S
    measure.need_disk(folder, nodes * options.mb_per_s * 1e6 * (warm_up_s + options.seconds + 2 * CATCH_UP_S))
    ca = certificates.Authority(os.path.join(folder, "ca")) if tls else None
    if system == "kafka":
        return peers.Kafka(folder, nodes, ca=ca)

    build = options.beside if system == "other" else harness.BUILD
    harness.DAEMON = os.path.abspath(os.path.join(build, "bin", "streamitd"))
    return peers.StreamIt(folder, nodes, options.set, ca)


def measure_lasting(folder, options):
    """Returns {load: {system: values}}, and the errors of the loads that failed."""
    results, errors = {}, []
    systems = [system for system in options.systems if system != "kafka" or not options.no_kafka] + (
        ["other"] if options.beside else []
    )
    tls_modes = sorted({load == "tls" for load in options.lasting})

    for nodes, tls, system in itertools.product(map(int, options.nodes), tls_modes, systems):
        where = "1 node" if nodes == 1 else f"{nodes} nodes"
        with attempt(errors, f"{where}, {'TLS' if tls else 'plain'}, {SYSTEMS[system]}"), contextlib.closing(
            lasting_servers(tempfile.mkdtemp(dir=folder), system, nodes, tls, options)
        ) as servers:
            for load, values in lasting_loads(servers, options):
                results.setdefault(f"{where}, {load}", {})[SYSTEMS[system]] = values
    return results, errors


# ---- the report


def medians(rounds):
    return {metric: table.median(rounds, metric) for metric in METRICS if metric in rounds[0]}


def ratios(rounds, beside):
    divisors = medians(beside)
    return {metric: value / divisors[metric] for metric, value in medians(rounds).items() if divisors.get(metric)}


def report(results, row_ratios=ROW_RATIOS):
    """The lines and the head of the table."""
    lines = []
    for name, systems in results.items():
        for system, rounds in systems.items():
            lines.append((name, SYSTEMS[system], medians(rounds)))
            if system != "streamit" and "streamit" in systems:
                lines.append((name, f"StreamIt / {SYSTEMS[system]}", ratios(systems["streamit"], rounds)))
    lines += [
        (f"{a} / {b}", SYSTEMS[system], ratios(rounds, results[b][system]))
        for a, b in row_ratios
        for system, rounds in results.get(a, {}).items()
        if system in results.get(b, {})
    ]
    return (
        [
            [name, system, *(table.number(values[metric]) if metric in values else "" for metric in METRICS)]
            for name, system, values in lines
        ],
        ["row", "system", *METRICS.values()],
    )


def store(entry, results, facts):
    """Replace what was measured in an entry of results.json. The other build is not stored. Returns all its loads, and
    a text that says when each was measured."""
    stored = run.stored(entry, {"facts": {}, "rows": {}})
    for name, systems in results.items():
        stored["rows"].setdefault(name, {}).update(
            {system: rounds for system, rounds in systems.items() if system not in ("other", SYSTEMS["other"])}
        )

        # The commit belongs to StreamIt's figures, so a run of Kafka alone does not change it.
        if name not in stored["facts"] or "streamit" in map(str.lower, systems):
            stored["facts"][name] = facts

    run.write({entry: stored})
    return stored["rows"], page.measured(stored["facts"])


def write_lasting(results, facts):
    rows, measured = store(page.LASTING, results, facts)
    parts = [
        "<!-- written by bench/applications.py, loads that last -->",
        "## Loads that last",
        LASTING_SETTINGS,
        "docs/PERFORMANCE.md has the figures. This is what the machine did meanwhile:",
        table.markdown(*page.lasting_table(rows, LASTING_MACHINE)),
        measured,
        "<!-- end of the loads that last -->",
    ]
    measure.write_section("\n\n".join(parts) + "\n")


def write(results, facts):
    rows, measured = store(page.APPLICATIONS, results, facts)
    measure.write_section(
        "\n\n".join(
            [
                BEGIN,
                "## Applications with many partitions",
                SETTINGS,
                table.markdown(*report(rows, row_ratios=())),
                measured,
                END,
            ]
        )
        + "\n"
    )


def arguments():
    parser = argparse.ArgumentParser(prog="bench/applications.py BUILD", description=SETTINGS, allow_abbrev=False)
    parser.add_argument("--rows", type=row_list, default=ROWS, metavar="ROW,...", help=f"default: {ROWS}")
    parser.add_argument("--rounds", type=int, default=3, help="seconds that are timed in each row (default: 3)")
    parser.add_argument("--beside", metavar="BUILD", help="compare with another build of StreamIt")
    parser.add_argument("--no-kafka", action="store_true", help="skip Apache Kafka")
    parser.add_argument(
        "--replicas-max",
        type=int,
        default=10000,
        metavar="N",
        help="Kafka and the other build skip rows with more replicas, which take minutes (default: 10000)",
    )
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="an option for StreamIt's nodes"
    )
    parser.add_argument("--dir", help="make the data folder here: which disk is measured")
    parser.add_argument(
        "--profile", metavar="FILE", help="record one more second of BUILD's nodes with perf, in FILE.ROW"
    )
    parser.add_argument(
        "--write",
        action="store_true",
        help="merge into bench/results.json; write BUILD/RESULTS.md and docs/PERFORMANCE.md",
    )

    lasting = parser.add_argument_group("loads that last", LASTING_SETTINGS)
    lasting.add_argument(
        "--lasting",
        nargs="?",
        type=list_of(*LASTING_LOADS),
        const=LASTING_LOADS,
        metavar="LOAD,...",
        help=f"run these instead of the rows (default: {','.join(LASTING_LOADS)})",
    )
    lasting.add_argument(
        "--systems", type=list_of("streamit", "kafka"), default="streamit,kafka", help="default: %(default)s"
    )
    lasting.add_argument("--nodes", type=list_of("1", "3"), default="1,3", help="default: %(default)s")
    lasting.add_argument("--seconds", type=int, default=60, help="of steady and tls (default: %(default)s)")
    lasting.add_argument(
        "--mb-per-s", type=int, default=LASTING_MB_PER_S, help="the rate of the producers (default: %(default)s)"
    )

    options = parser.parse_args()
    if options.write and options.mb_per_s != LASTING_MB_PER_S:
        parser.error(f"--write: the documents describe {LASTING_MB_PER_S} MB/s")
    if min(options.rounds, options.seconds, options.mb_per_s) < 1:
        parser.error("--rounds, --seconds, --mb-per-s: at least 1")
    if shutil.which("go") is None:
        parser.error("the client needs Go")
    return options


def main():
    options = arguments()
    options.client = franz.build_client()
    with measure.workplace(options.dir) as folder:
        facts = dict(measure.machine(folder))
        results, errors = measure_lasting(folder, options) if options.lasting else measure_all(folder, options)

    if options.lasting:
        print(LASTING_SETTINGS, table.plain(*page.lasting_table(results, LASTING_METRICS)), sep="\n\n")
        if options.write:
            write_lasting(results, facts)
    else:
        print(SETTINGS, table.plain(*report(results)), sep="\n\n")
        if options.write:
            write(results, facts)
    sys.exit("\n".join(errors) or 0)


if __name__ == "__main__":
    main()
