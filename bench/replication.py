#!/usr/bin/env tests/python
"""What replication costs, in two builds that take turns: bench/replication.py OLD NEW [OPTIONS]

OLD is a build folder or an installation. NEW is a build folder, and provides the clients of both:
`ninja -C NEW programs bench_tools`. The loads with a rate need Go. The default run takes about six minutes.

In each round, each build starts three new nodes, then a single one, and then its `streamit dev`. A wake-up is a
voluntary context switch of a thread of a node. A ratio is NEW / OLD within a round.
"""

import argparse
import collections
import contextlib
import functools
import glob
import itertools
import os
import re
import sys
import tempfile
import time

if __name__ == "__main__" and len(sys.argv) > 2 and not any(word.startswith("-") for word in sys.argv[1:3]):
    os.environ["STREAMIT_BUILD"] = sys.argv[2]  # what is imported below looks for the programs there

import applications
import failures
import figures
import franz
import loads
import measure
import peers
import run
import table
from measure import harness

PARTITIONS, WARM_UP_S, SINGLE_RECORDS = 100, 1, 2000
DEV_STARTS = 3
FAILOVER_RATE = 1000  # records/s of 1 KB beside the probe
SETTINGS = (
    f"At a rate, franz-go sends records with random keys into {PARTITIONS} partitions, from four producers with acks=all "
    "and a linger of 1 ms, to a group of four consumers. Latency runs from the scheduled send to the consumer. The idle "
    "nodes have such a topic too, and their wake-ups are not counted for the records. librdkafka sends one record at a "
    "time to one partition, with acks=all. A failover is that of bench/failures.py. A wake-up is a voluntary context switch."
)
METRICS = {
    "wakeups": ("wake-ups", "a second"),
    "per_record": ("wake-ups", "for a record"),
    "cores": ("CPU", "cores"),
    "p50": ("p50", "ms"),
    "p99": ("p99", "ms"),
    "leader_ms": ("wait after kill -9 of a leader", "ms"),
    "controller_ms": ("the same if it is the controller too", "ms"),
    "ready_ms": ("ready", "ms"),
    "resident_mb": ("resident memory of its node", "MB"),
}


# ---- the loads; each returns its values


def thread_counters(servers):
    """Wake-ups, preemptions and CPU seconds so far, by the name of the thread, of all nodes together. Threads that have
    no name of their own are numbered in the order of their start."""
    counters = collections.Counter()
    for pid in servers.pids().values():
        unnamed = itertools.count()
        for task in glob.glob(f"/proc/{pid}/task/*"):  # in the order of their start
            with contextlib.suppress(OSError):  # the thread has ended
                status = dict(re.findall(r"^(\w+):\s*(.*)$", harness.read(f"{task}/status").decode(), re.M))
                name = f"unnamed {next(unnamed)}" if status["Name"] == "streamitd" else status["Name"]
                counters[name, "cores"] += int(harness.read(f"{task}/schedstat").split()[0]) / 1e9
                counters[name, "wakeups"] += int(status["voluntary_ctxt_switches"])
                counters[name, "preemptions"] += int(status["nonvoluntary_ctxt_switches"])
    return counters


def usage(servers, seconds):
    """What the nodes use in a second: in all, and under "threads" by the name of the thread."""
    with measure.watch() as machine:
        before, begin = thread_counters(servers), time.monotonic()
        time.sleep(seconds)
        after, seconds = thread_counters(servers), time.monotonic() - begin

    threads = {key: value / seconds for key, value in (after - before).items()}
    totals = {name: sum(value for key, value in threads.items() if key[1] == name) for name in ("wakeups", "cores")}
    return {**machine, **totals, "threads": threads}


def idle(servers, topic, options):
    with servers.topic(topic, PARTITIONS):
        time.sleep(WARM_UP_S)
        return usage(servers, options.seconds)


def paced(rate, size, servers, topic, options):
    with servers.topic(topic, PARTITIONS):
        options.bench.prepare(int(rate * size * len(servers.addresses) * (WARM_UP_S + options.seconds)))
        with franz.running_client(options.client, servers, topic, PARTITIONS, rate, size) as client:
            measure.next_line(client)
            time.sleep(WARM_UP_S)

            measure.ask(client)
            return {**usage(servers, options.seconds), **measure.ask(client)}


def one_at_a_time(servers, topic, options):
    load = loads.Load(SINGLE_RECORDS, one=True, acks="quorum")
    with servers.topic(topic, 1), measure.watch() as machine:
        result = measure.run_json(options.bench.command("wire", servers, topic, load))
    return {**machine, "p50": measure.percentile_ms(result["ack_us"], 0.5)}


def failover(servers, _topic, _options):
    """This ends the nodes."""
    under_load = failures.Failures(servers.cluster, FAILOVER_RATE)
    with measure.watch() as machine:
        waits = {"leader_ms": under_load.leader_killed(), "controller_ms": under_load.controller_killed()}
    under_load.end()
    return {**machine, **waits}


def dev(build):
    """The medians of some starts. The time runs from the start of the command until it prints its ports."""
    command, starts = [os.path.join(build, "bin", "streamit"), "dev", "--json", "--interactive", "--kafka-port", 0], []

    with measure.watch() as machine:
        for _ in range(DEV_STARTS):
            begin = time.monotonic()
            with measure.conversation(command) as process:
                pid, ready_s = measure.next_line(process)["nodes"][0]["pid"], time.monotonic() - begin
                time.sleep(figures.SETTLE_S)
                starts.append({"ready_ms": ready_s * 1e3, "resident_mb": measure.memory_mb(pid, "VmRSS")})
    return {**machine, **{name: table.median(starts, name) for name in starts[0]}}


# With 0 nodes, a load starts its own.
Load = collections.namedtuple("Load", "nodes title play metrics")
SLOW_RATE = 200
SLOW, SMALL, LARGE = (functools.partial(paced, *load) for load in ((SLOW_RATE, 200), (1000, 200), (20000, 1000)))
LOADS = {
    "idle": Load(3, "three idle nodes", idle, ("wakeups", "cores")),
    "3x200": Load(3, "three nodes, 200/s of 200 B", SLOW, ("per_record", "wakeups", "cores")),
    "3x1000": Load(3, "three nodes, 1,000/s of 200 B", SMALL, ("cores", "wakeups", "p50", "p99")),
    "3x20000": Load(3, "three nodes, 20,000/s of 1 KB", LARGE, ("cores", "wakeups", "p50", "p99")),
    "3xone": Load(3, "three nodes, one record at a time", one_at_a_time, ("p50",)),
    "failover": Load(3, "three nodes", failover, ("leader_ms", "controller_ms")),
    "1x1000": Load(1, "one node, 1,000/s of 200 B", SMALL, ("cores", "p99")),
    "1x20000": Load(1, "one node, 20,000/s of 1 KB", LARGE, ("cores", "p99")),
    "1xone": Load(1, "one node, one record at a time", one_at_a_time, ("p50",)),
    "dev": Load(0, "`streamit dev`", dev, ("ready_ms", "resident_mb")),
}


# ---- the rounds


def daemon(build):
    return os.path.abspath(os.path.join(build, "bin", "streamitd"))


def play_loads(folder, build, nodes, options):
    """Returns {load: values}, for the chosen loads with this number of nodes."""
    names = [name for name, load in LOADS.items() if name in options.rows and load.nodes == nodes]
    if not names or nodes == 0:
        return {name: LOADS[name].play(build) for name in names}

    harness.DAEMON = daemon(build)
    servers = peers.StreamIt(tempfile.mkdtemp(dir=folder), nodes, options.set, delay_us=options.delay_us)
    with contextlib.closing(servers):
        found = {name: LOADS[name].play(servers, name, options) for name in names}

    if "3x200" in found:
        found["3x200"]["per_record"] = (found["3x200"]["wakeups"] - found["idle"]["wakeups"]) / SLOW_RATE
    return found


def measure_all(folder, options, errors):
    """Returns {load: rounds}, and {(load, build): the threads' usage in each round}."""
    results, threads = collections.defaultdict(list), collections.defaultdict(list)
    builds = [("old", options.old), ("new", options.new)]

    for number in range(options.rounds):
        for nodes in sorted({LOADS[name].nodes for name in options.rows}, reverse=True):
            this_round = collections.defaultdict(dict)
            with applications.attempt(errors, f"round {number + 1} of {options.rounds}, {nodes or 'dev'} node(s)"):
                for which, build in builds[::-1] if number % 2 else builds:
                    for name, values in play_loads(folder, build, nodes, options).items():
                        threads[name, which].append(values.pop("threads", {}))
                        this_round[name].update({f"{which}.{key}": round(value, 4) for key, value in values.items()})

                # Only a round that both builds have finished counts.
                for name, values in this_round.items():
                    results[name].append(values)
    return results, threads


# ---- the report


def figure_lines(results, beside):
    """`beside`: {load: the version of the old build}."""
    return [
        line
        for name, load in LOADS.items()
        if name in results
        for metric in load.metrics
        for title, unit in [METRICS[metric]]
        for limit in [table.Limit(beside[name], f"old.{metric}")]
        for line in table.lines(table.Row(f"{load.title}: {title}", unit, f"new.{metric}", (limit,)), results[name], {})
    ]


def thread_table(threads):
    """The lines and the head of a table of medians. Threads that never woke up are left out."""
    columns = [(which, counter) for counter in ("wakeups", "preemptions", "cores") for which in ("old", "new")]

    def cell(load, thread, which, counter):
        rounds = [{counter: values.get((thread, counter), 0)} for values in threads[load, which]]
        return table.number(table.median(rounds, counter)) if rounds else ""

    lines = []
    for load in LOADS:
        rounds = threads[load, "old"] + threads[load, "new"]
        for thread in sorted({name for values in rounds for name, counter in values if counter == "wakeups"}):
            lines.append([load, thread, *(cell(load, thread, *column) for column in columns)])
    return lines, ["load", "thread", *(f"{counter}, {which}" for which, counter in columns)]


def write(results, facts, delay_us):
    """The loads that were not measured keep their figures. A run with a delay has its own section."""
    name, title, settings = "replication", "The cost of replication", SETTINGS
    if delay_us:
        name, title = f"{name}, {delay_us} us", f"{title}, with {delay_us} us between the nodes"
        settings = "The same loads. A proxy delays each direction between the nodes, and shares the cores with them."

    stored = run.stored(name, {"facts": {}, "rows": {}})
    stored["rows"].update(results)
    stored["facts"].update(dict.fromkeys(results, facts))

    lines = figure_lines(stored["rows"], {load: each["beside"] for load, each in stored["facts"].items()})
    seconds = " or ".join(sorted({f"{each['seconds']:g}" for each in stored["facts"].values()}))
    rounds = " or ".join(sorted({str(len(each)) for each in stored["rows"].values()}))
    settings += f" Each figure has {rounds} rounds, and each rate is measured for {seconds} s."
    run.publish(name, title, settings, lines, table.HEAD, stored)


def arguments():
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter, allow_abbrev=False
    )
    parser.add_argument("old", metavar="OLD")
    parser.add_argument("new", metavar="NEW")
    parser.add_argument(
        "--rows",
        type=applications.list_of(*LOADS),
        default=",".join(LOADS),
        metavar="ROW,...",
        help="default: %(default)s",
    )
    parser.add_argument("--rounds", type=int, default=5, help="default: %(default)s")
    parser.add_argument("--seconds", type=float, default=2, help="that each rate is measured (default: %(default)s)")
    parser.add_argument(
        "--delay-us", type=int, default=0, metavar="N", help="delay each direction between the nodes, such as by 200"
    )
    parser.add_argument("--threads", action="store_true", help="also print what each thread uses in a second")
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="an option for all nodes")
    parser.add_argument("--dir", help="make the data folder here: which disk is measured")
    parser.add_argument("--write", action="store_true", help="merge into bench/results.json and BUILD/RESULTS.md")

    options = parser.parse_args()
    if os.path.abspath(options.new) != harness.BUILD:
        parser.error("OLD and NEW come before the options")
    if options.rounds < 1 or options.seconds <= 0 or options.delay_us < 0:
        parser.error("--rounds, --seconds, --delay-us: not a positive number")
    if options.write and options.set:
        parser.error("--write: the documents describe the default options")

    for path in (daemon(options.old), harness.DAEMON, measure.program("raw_delay"), measure.program("raw_kafka")):
        if not os.access(path, os.X_OK):
            parser.error(f"{path} is missing: build the targets `programs` and `bench_tools`")
    if "3x200" in options.rows:
        options.rows.append("idle")
    return options


def main():
    options, errors = arguments(), []
    if any(LOADS[name].play in (SLOW, SMALL, LARGE) for name in options.rows):
        options.client = franz.build_client()

    with measure.workplace(options.dir) as folder:
        beside = re.search(r"\d+\.\d+\.\S+", measure.run([daemon(options.old), "--version"]).decode())[0]
        facts = {**dict(measure.machine(folder)), "beside": beside, "seconds": options.seconds}
        options.bench = loads.Bench(folder, loads.Plan(quick=False), with_kafka=False)
        results, threads = measure_all(folder, options, errors)

    if options.threads:
        print(table.plain(*thread_table(threads)), end="\n\n")
    print(table.plain(figure_lines(results, dict.fromkeys(results, beside))))
    if options.write and results:
        write(results, facts, options.delay_us)
    sys.exit("\n".join(errors) or 0)


if __name__ == "__main__":
    main()
