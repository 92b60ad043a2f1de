#!/usr/bin/env tests/python
"""How long clients of a cluster wait when a node fails: bench/failures.py [OPTIONS].

Three brokers and their clients on this machine, a load of records of 1 KB with acks=quorum on six partitions, and in
each round a second producer that sends a record to one partition every 2 ms. The figure is the longest time from the
moment when a record was due to its acknowledgement, which contains the time from the last acknowledgement before the
failure to the first one after it. A record that is refused ends the benchmark. STREAMIT_BUILD says which programs are
used. With --write the table goes into BUILD/RESULTS.md, between its marks.
"""

import argparse
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time

import measure
import table

import harness  # in the path since measure was imported
from cluster import Cluster

TOPIC, PARTITIONS, PROBE_MS = "t", 6, 2
HOLD_S = 4  # of a pause or a cut, longer than a session
BEGIN, END = "<!-- failures: written by bench/failures.py -->", "<!-- end of the failures -->"
HEAD = ["what fails", "rounds", "median", "99th percentile", "longest"]

# What fails, the method that plays it, the share of the rounds.
ROWS = (
    ("the leader of the partition: kill -9", "leader_killed", 1),
    ("the leader, which is the controller as well: kill -9", "controller_killed", 1),
    ("the leader: paused", "leader_paused", 0.25),
    ("the leader: cut off from the other nodes", "leader_cut", 0.25),
    ("a follower: kill -9", "follower_killed", 0.5),
    ("a follower: paused", "follower_paused", 0.25),
    ("each node in turn: stopped in order and started", "rolling_restart", 0.15),
)


class Failures:
    """A cluster under load. Each method plays a failure and returns the longest wait in ms."""

    def __init__(self, cluster, rate):
        self.cluster = cluster
        self.cluster.wait_formed()
        if not self.cluster.ask("topic", "create", "--name", TOPIC, "--partitions", PARTITIONS, "--replication", 3):
            raise measure.Failure("topic create failed")
        self.load = self.client("produce", "--topic", TOPIC, "--size", 1000, "--rate", rate)
        time.sleep(1)

    def client(self, *words, **kwargs):
        return harness.spawn(
            [harness.CLI, "--server", self.cluster.servers, "--json", *map(str, words)],
            **{"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, **kwargs},
        )

    def ready(self):
        """Preferred replicas lead, all are in sync."""
        self.cluster.wait_formed()
        self.cluster.wait_in_sync(TOPIC)
        self.cluster.ask("topic", "elect-leaders", "--topic", TOPIC)
        return harness.until(
            "preferred replicas lead",
            lambda: (rows := self.cluster.wait_in_sync(TOPIC))
            and all(row["leader"] == row["replicas"][0] for row in rows)
            and rows,
        )

    def probed(self, partition, seconds, play):
        """The longest wait of a record of this partition, while play() runs."""
        probe = self.client(
            "produce",
            "--topic",
            TOPIC,
            "--partition",
            partition,
            "--size",
            100,
            "--rate",
            1000 // PROBE_MS,
            "--duration-s",
            seconds,
        )
        time.sleep(0.5)
        play()
        return json.loads(measure.finish(probe, ["the probe"]).splitlines()[-1])["latency_ms"]["max"]

    def victim(self, is_controller, leads):
        """A node, and a partition that it leads or follows."""
        controller = self.cluster.wait_formed()["controller"]
        row = next(
            row
            for row in self.ready()
            for i in row["replicas"]
            if (i == controller) == is_controller and (i == row["leader"]) == leads
        )
        node_id = next(
            i for i in row["replicas"] if (i == controller) == is_controller and (i == row["leader"]) == leads
        )
        return self.cluster[node_id], row["partition"]

    def killed(self, is_controller, leads):
        node, partition = self.victim(is_controller, leads)
        longest = self.probed(partition, 2 + (not leads), node.kill)
        node.start()
        return longest

    def held(self, leads, begin, end):
        node, partition = self.victim(False, leads)
        play = lambda: (begin(node), time.sleep(HOLD_S), end(node))
        return self.probed(partition, HOLD_S + 1, play)

    def leader_killed(self):
        return self.killed(False, True)

    def controller_killed(self):
        return self.killed(True, True)

    def follower_killed(self):
        return self.killed(False, False)

    def leader_paused(self):
        return self.held(True, harness.Node.pause, harness.Node.resume)

    def follower_paused(self):
        return self.held(False, harness.Node.pause, harness.Node.resume)

    def leader_cut(self):
        return self.held(True, lambda node: self.cluster.cut(node.id), lambda _: self.cluster.heal())

    def rolling_restart(self):
        self.ready()

        def restart():
            for node in self.cluster.nodes.values():
                node.restart()
                self.cluster.wait_in_sync(TOPIC)

        return self.probed(0, 20, restart)

    def end(self):
        """The load has met no error."""
        if self.load.poll() is not None:
            raise measure.Failure(f"the load ended: {self.load.stderr.read().decode()[-500:]}")
        self.load.kill()
        self.load.communicate()
        self.cluster.close()


def percentile(values, share):
    return sorted(values)[min(len(values) - 1, int(len(values) * share))]


def row_of(title, values):
    return [
        title,
        str(len(values)),
        *(f"{ms:.0f} ms" for ms in (percentile(values, 0.5), percentile(values, 0.99), max(values))),
    ]


def calm(folder, seconds):
    """At an unlimited rate without a failure. @return what came of it, as a sentence"""
    cluster = Cluster(folder, sets=["broker.retention_check_interval_ms=500"]).start()
    cluster.wait_formed()
    cluster.ask(
        "topic",
        "create",
        "--name",
        TOPIC,
        "--partitions",
        PARTITIONS,
        "--replication",
        3,
        "--config",
        "segment.bytes=67108864",
        "--config",
        "retention.bytes=268435456",
    )
    epochs = [row["leader_epoch"] for row in cluster.wait_in_sync(TOPIC)]
    seen = {node.id: len(node.logs()) for node in cluster.running}
    args = [
        harness.CLI,
        "--server",
        cluster.servers,
        "--json",
        "produce",
        "--topic",
        TOPIC,
        "--size",
        1000,
        "--duration-s",
        seconds,
    ]
    rate = measure.run_json(args, seconds + 60)["records"] / 1000 / seconds
    elections = sum(row["leader_epoch"] for row in cluster.partitions(TOPIC)) - sum(epochs)
    events = [line["event"] for node in cluster.running for line in node.logs()[seen[node.id] :]]
    cluster.close()
    return (
        f"At an unlimited rate for {seconds} s without a failure, {rate:.0f} MB/s: {elections} elections of a partition's leader, "
        f"{events.count('metadata_leader_lost')} of a controller, {events.count('node_fenced')} nodes fenced."
    )


def section(rows, facts, quiet):
    parts = [
        BEGIN,
        "## When a node fails",
        "Written by `bench/failures.py --calm-s 300 --write`: three brokers and the clients share this machine.",
        table.markdown([list(fact) for fact in facts], ["", ""]),
        table.markdown(rows, HEAD),
    ]
    return "\n\n".join(parts + ([quiet] if quiet else []) + [END]) + "\n"


def play(options, folder):
    """Play the chosen failures. @return the rows of all that was measured, earlier runs included"""
    values = {}
    if options.values and os.path.exists(options.values):
        with open(options.values, encoding="ascii") as file:
            values = json.load(file)
    for proxied in (False, True):
        chosen = [
            row for row in ROWS if (row[1] == "leader_cut") == proxied and (not options.only or row[1] in options.only)
        ]
        if chosen:
            place = os.path.join(folder, f"cut{proxied}")
            os.mkdir(place)
            rate = options.rate // 10 if proxied else options.rate  # the proxy takes its share of the cores
            failures = Failures(Cluster(place, proxied=proxied).start(), rate)
            for _, name, share in chosen:
                for _ in range(max(1, round(options.rounds * share))):
                    values.setdefault(name, []).append(getattr(failures, name)())
                    print(f"{name}: {values[name][-1]:.0f} ms", file=sys.stderr, flush=True)
                    if options.values:
                        with open(options.values, "w", encoding="ascii") as file:
                            json.dump(values, file)
            failures.end()
    return [row_of(title, values[name]) for title, name, _ in ROWS if name in values]


def main():
    parser = argparse.ArgumentParser(
        description="How long clients of a cluster wait when a node fails.", allow_abbrev=False
    )
    parser.add_argument("--rounds", type=int, default=20)
    parser.add_argument(
        "--rate", type=int, default=20000, help="records of 1 KB per second beside the probe (default: 20000)"
    )
    parser.add_argument(
        "--only", action="append", metavar="NAME", help="one failure: " + ", ".join(row[1] for row in ROWS)
    )
    parser.add_argument("--values", metavar="FILE", help="keeps what was measured; the next run adds to it")
    parser.add_argument(
        "--calm-s",
        type=int,
        default=0,
        metavar="N",
        help="afterwards, produce at an unlimited rate for N seconds without a failure",
    )
    parser.add_argument("--dir", help="folder on the disk in question")
    parser.add_argument("--write", action="store_true", help="into BUILD/RESULTS.md")
    options = parser.parse_args()
    folder = tempfile.mkdtemp(prefix="streamit-bench-", dir=options.dir)
    facts, before, own, begin = measure.machine(folder), measure.busy_s(), measure.own_s(), time.monotonic()
    quiet = ""
    try:
        rows = play(options, folder)
        if options.calm_s:
            quiet = calm(folder, options.calm_s)
    except (measure.Failure, AssertionError, OSError) as error:
        sys.exit(f"bench: {error}")
    finally:
        harness._kill_all()
        shutil.rmtree(folder, ignore_errors=True)
    others, stolen = measure.others_share(before, measure.own_s() - own, time.monotonic() - begin)
    facts += [
        ("load", f"{options.rate} records/s of 1 KB"),
        ("noise", f"others used {others:.0f} % of the cores meanwhile, the hypervisor took {stolen:.0f} %"),
    ]
    text = section(rows, facts, quiet)
    print(text)
    if options.write:
        measure.write_section(text)


if __name__ == "__main__":
    main()
