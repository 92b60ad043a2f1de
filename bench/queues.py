#!/usr/bin/env tests/python
"""Queue groups beside Kafka's share groups: bench/queues.py BUILD [--rows ROW,...] [--quick] [--no-kafka] [--write]

loads/QueueLoad.java is the client of both systems. They take turns in each round, and each round has a new group.
Before a timed load, Kafka gets the same load until its compiler threads rest. That also warms the client.
"""

import argparse
import base64
import contextlib
import itertools
import os
import re
import sys
import tempfile
import time

if __name__ == "__main__" and len(sys.argv) > 1 and not sys.argv[1].startswith("-"):
    os.environ["STREAMIT_BUILD"] = sys.argv.pop(1)  # what is imported below looks for the programs there

import measure
import page
import peers
import run
import table
from measure import Failure, Skipped

BEGIN, END = "<!-- written by bench/queues.py -->", "<!-- end of queues.py -->"
SETTINGS = (
    "Records have 100 B, and wait in one partition. The client is Kafka's for Java; the 1,000 workers are bare connections with `record_limit`, "
    "and their batches have 10 records. Both systems allow 10,000 locks (Kafka's default: 2,000). A single node of StreamIt syncs each accept to disk, "
    "and Kafka does not. A synced append has flush.policy=commit, or flush.messages=1. A failover has three nodes; Kafka's coordinator is its share "
    "coordinator, and Kafka is killed once in each role. Idle memory is the growth of StreamIt's anonymous memory with 10,000 partitions, and of "
    "Kafka's live heap with 1,000; it includes the coordinator. A round is disturbed if Kafka was still compiling."
)
GROUP_RESOURCE = 32
KAFKA = {
    "share.coordinator.state.topic.num.partitions": 1,
    "group.share.min.heartbeat.interval.ms": 500,
    "socket.listen.backlog.size": 1024,
    "group.share.partition.max.record.locks": 10000,
    "group.share.max.partition.max.record.locks": 10000,
}


def figure(title, unit, metric, *limits):
    return table.Row(title, unit, f"streamit.{metric}", (table.Limit("Kafka", f"kafka.{metric}"), *limits))


APPEND = table.Limit("StreamIt's synced append", "streamit.append_ms")
ROWS = {  # by the methods of Bench
    "rate": [
        figure("8 workers, 500 records at a time", "records/s", "per_s"),
        figure("CPU time for a million records", "s", "cpu_s"),
    ],
    "single": [
        figure("one record, poll and commit: p50", "ms", "commit_ms", APPEND),
        figure("one record, the next poll accepts it: p50", "ms", "poll_ms", APPEND),
        figure("one synced append: p50", "ms", "append_ms"),
    ],
    "join": [
        figure("first record of a new group", "ms", "first_ms"),
        figure("first record of a further worker", "ms", "further_ms"),
    ],
    "crowd": [
        figure("1,000 workers, 100 ms for a record", "records/s", "all_per_s"),
        figure("the same while one never answers", "records/s", "per_s"),
        figure("largest distance of a worker from the mean", "%", "spread_pct"),
    ],
    "idle": [
        figure("idle partition of a group without workers", "B", "left_bytes"),
        figure("the same with one worker", "B", "joined_bytes"),
        table.Row("more timers, with all these groups", "timers", "streamit.timers"),
    ],
    "failover": [
        figure("wait after kill -9 of the leader", "ms", "leader_ms"),
        figure("wait after kill -9 of the coordinator", "ms", "coordinator_ms"),
        table.Row("delivered again after a confirmed accept", "records", "streamit.repeated"),
    ],
}


def is_kafka(servers):
    return isinstance(servers, peers.Kafka)


def named(servers, values):
    return {f"{servers.name.lower()}.{name}": value for name, value in values.items()}


class Bench:
    """The method of a row returns its rounds."""

    def __init__(self, folder, options):
        self.folder, self.options, self.numbers = folder, options, itertools.count()
        self.java, self.running = peers.Java(folder, source="loads/QueueLoad.java"), []

    def size(self, count):
        return count // 50 if self.options.quick else count

    def start(self, nodes):
        """Starts the systems one by one, as the caller needs them."""
        yield peers.StreamIt(
            tempfile.mkdtemp(dir=self.folder), nodes, ["broker.partitions_per_topic_max=10000", *self.options.set]
        )
        if not self.options.no_kafka:
            yield peers.Kafka(
                tempfile.mkdtemp(dir=self.folder),
                nodes,
                {
                    **KAFKA,
                    "share.coordinator.state.topic.replication.factor": nodes,
                    "share.coordinator.state.topic.min.isr": min(nodes, 2),
                },
            )

    def systems(self):
        """One node of each system. They keep running between rows."""
        self.running = self.running or list(self.start(1))
        return self.running

    def ask(self, method, servers, topic, group, *args):
        text = self.java.ask(method, servers.bootstrap, topic, group, *args)
        return {name: float(value) for name, value in re.findall(r"^(\w+)=(.*)$", text, re.M)}

    def fill(self, systems, topic, records, batch_records, partitions=1):
        for servers in systems:
            servers.create(topic, partitions)
            self.ask("fill", servers, topic, "-", records, batch_records)
        os.sync()

    @contextlib.contextmanager
    def group(self, servers, topic, name=None, hurry=True):
        """Gives a function that runs a method of the client in a new group. `hurry` shortens the time to join in
        Kafka."""
        name = name or f"g{next(self.numbers)}"
        config = {
            "share.auto.offset.reset": "earliest",
            **({"share.heartbeat.interval.ms": "500"} if hurry and is_kafka(servers) else {}),
        }
        row = {
            "resource_type": GROUP_RESOURCE,
            "resource_name": name,
            "configs": [{"name": key, "value": value} for key, value in config.items()],
        }
        answer = servers.call("IncrementalAlterConfigs", 1, resources=[row])["responses"][0]
        if answer["error_code"]:
            raise Failure(f"{servers.name}: {answer}")
        yield lambda method, *args: self.ask(method, servers, topic, name, *args)
        self.ask("leave", servers, topic, name)

    def rounds(self, load, count):
        """Each system first gets the load once without a result, and Kafka until its compilers rest."""

        def once(servers):
            begin, before = time.monotonic(), servers.compiler_s()
            values = load(servers)
            return {"compiler_cores": (servers.compiler_s() - before) / (time.monotonic() - begin), **values}

        for servers in [] if self.options.quick else self.systems():
            servers.warm_up(lambda: load(servers))
        return [
            {name: value for servers in self.systems() for name, value in named(servers, once(servers)).items()}
            for _ in range(1 if self.options.quick else count)
        ]

    def rate(self):
        records = self.size(3000000)
        self.fill(self.systems(), "rate", records + 20000, 500)  # no worker waits at the end

        def load(servers):
            with self.group(servers, "rate") as client:
                client("join", 8, 500, "batch_optimized")
                cpu_s, compiler_s = servers.cpu_s(), servers.compiler_s()
                taken = client("take", records)
                return {
                    "per_s": taken["per_s"],
                    "cpu_s": (servers.cpu_s() - cpu_s) / taken["records"] * 1e6,
                    "compiler_cores": (servers.compiler_s() - compiler_s) * taken["per_s"] / taken["records"],
                }

        return self.rounds(load, 3)

    def single(self):
        records = self.size(500)
        self.fill(self.systems(), "single", 3 * records, 1)
        for servers in self.systems():
            servers.create("synced", 1, servers.SYNC_CONFIG)

        def load(servers):
            with self.group(servers, "single") as client:
                client("join", 1, 1, "record_limit")
                return {
                    "commit_ms": client("take", records, "commit")["p50"],
                    "poll_ms": client("take", 2 * records)["p50"],
                    "append_ms": self.ask("append", servers, "synced", "-", records)["p50"],
                }

        return self.rounds(load, 3)

    def join(self):
        self.fill(self.systems(), "join", 100, 1)
        rounds = [{} for _ in range(1 if self.options.quick else 5)]
        for servers in self.systems():
            with self.group(servers, "join") as client:  # this creates the internal topics
                client("join", 1, 1, "record_limit")
            for values in rounds[:1] if is_kafka(servers) else rounds:  # Kafka's time is its heartbeat interval
                with self.group(servers, "join", hurry=False) as client:
                    values.update(
                        named(
                            servers,
                            {
                                name: client("join", 1, 1, "record_limit")["first_ms"]
                                for name in ("first_ms", "further_ms")
                            },
                        )
                    )
        return rounds

    def crowd(self):
        workers, ms = self.size(1000), 500 if self.options.quick else 3000
        self.fill(self.systems(), "crowd", 50 * workers, 10)

        def work(servers, *silent):
            topic_id = servers.call("Metadata", 12, topics=[{"name": "crowd"}])["topics"][0]["topic_id"]
            with self.group(servers, "crowd") as client:
                client("join", 1, 1, "record_limit")  # this creates the group
                client("leave")
                return client("crowd", base64.urlsafe_b64encode(topic_id).decode().rstrip("="), workers, ms, *silent)

        (values,) = self.rounds(lambda servers: {"all_per_s": work(servers)["per_s"]}, 1)
        for servers in self.systems():
            values.update(named(servers, work(servers, "silent")))
        return [values]

    def idle(self):
        """StreamIt gets a new node, because one that has freed memory does not grow."""
        with contextlib.closing(next(self.start(1))) as ours:
            values = self.idle_groups(ours, self.size(10000), lambda: measure.anonymous_mb(ours.pids()[1]) * 1e6)
        for kafka in filter(is_kafka, self.systems()):
            values.update(
                self.idle_groups(
                    kafka,
                    self.size(1000),
                    lambda: int(measure.run(["jcmd", kafka.pids()[1], "GC.class_histogram"]).split()[-1]),
                )
            )
        return [values]

    def idle_groups(self, servers, partitions, memory_bytes):
        """Each group accepts one record of each partition. The first groups are not counted, because they also fill
        buffers and caches."""

        def timers():
            return 0 if is_kafka(servers) else servers.nodes[1].metric("streamit_executor_timers")

        self.fill([servers], "idle", partitions, 1, partitions)
        values, timers_before, groups = {}, timers(), 1 if is_kafka(servers) else 2
        with contextlib.ExitStack() as stack:
            for name in "first_bytes", "left_bytes", "joined_bytes":
                before = memory_bytes()
                for _ in range(groups):
                    client = stack.enter_context(self.group(servers, "idle"))
                    client("join", 1, 500, "batch_optimized")
                    client("take", partitions)
                    if name != "joined_bytes":
                        client("leave")
                values[name] = (memory_bytes() - before) / groups / partitions
            return named(servers, {**values, "timers": timers() - timers_before})

    def failover(self):
        while self.running:
            self.running.pop().close()
        rounds = [{} for _ in range(1 if self.options.quick else self.options.kills)]
        for servers in self.start(3):
            with contextlib.closing(servers):
                for values in rounds[:1] if is_kafka(servers) else rounds:
                    leader, coordinator = self.kill(servers, "leader"), self.kill(servers, "coordinator")
                    values.update(
                        named(
                            servers,
                            {
                                "leader_ms": leader["wait_ms"],
                                "coordinator_ms": coordinator["wait_ms"],
                                "repeated": leader["repeated"] + coordinator["repeated"],
                            },
                        )
                    )
        return rounds

    def kill(self, servers, role):
        """Kills the node with this role under a worker. It makes new queues until one has its leader and its
        coordinator on different nodes."""
        for node in servers.addresses.keys() - servers.pids().keys():
            servers.start(node)
            servers.partitions("__consumer_offsets", node)
        while True:
            name = f"failover{next(self.numbers)}"
            self.fill([servers], name, 2000, 10)
            with self.group(servers, name, name) as client:
                client("join", 1, 1, "record_limit")
                servers.partitions("__consumer_offsets")
                nodes = {
                    "leader": servers.partitions(name)[0]["leader_id"],
                    "coordinator": servers.partitions("__share_group_state")[0]["leader_id"]
                    if is_kafka(servers)
                    else servers.call("FindCoordinator", 2, key=name)["node_id"],
                }
                if nodes["leader"] != nodes["coordinator"]:
                    client("watch")
                    servers.kill(nodes[role])
                    return client("recovered")


def report(results):
    return [
        line
        for name, rows in ROWS.items()
        if name in results
        for row in rows
        for line in table.lines(row, results[name], {})
    ]


def write(results, facts):
    """Replace what was measured in results.json, and write the documents."""
    rows = {**run.stored(page.QUEUES, {}).get("rows", {}), **results}
    run.write({page.QUEUES: {"facts": facts, "rows": rows}})
    measure.write_section(
        "\n\n".join(
            [
                BEGIN,
                "## Queues",
                SETTINGS,
                table.markdown(report(rows), table.HEAD),
                "; ".join(f"{name}: {value}" for name, value in facts.items()),
                END,
            ]
        )
        + "\n"
    )


def arguments():
    parser = argparse.ArgumentParser(prog="bench/queues.py BUILD", description=SETTINGS, allow_abbrev=False)
    parser.add_argument(
        "--rows",
        type=lambda text: text.split(","),
        default=list(ROWS),
        metavar="ROW,...",
        help=f"default: {','.join(ROWS)}",
    )
    parser.add_argument(
        "--kills", type=int, default=5, help="of StreamIt's leader, and of its coordinator (default: 5)"
    )
    parser.add_argument("--quick", action="store_true", help="tiny loads without a warm-up: only check that it works")
    parser.add_argument("--no-kafka", action="store_true", help="skip Apache Kafka")
    parser.add_argument(
        "--set", action="append", default=[], metavar="KEY=VALUE", help="an option for StreamIt's nodes"
    )
    parser.add_argument("--dir", help="make the data folder here: which disk is measured")
    parser.add_argument(
        "--write",
        action="store_true",
        help="merge into bench/results.json; write BUILD/RESULTS.md and docs/PERFORMANCE.md",
    )
    options = parser.parse_args()
    if not set(options.rows) <= ROWS.keys():
        parser.error(f"--rows: there are {', '.join(ROWS)}")
    if options.quick and options.write:
        parser.error("--write does not take the figures of --quick")
    return options


def main():
    options, results, error = arguments(), {}, None
    with measure.workplace(options.dir) as folder:
        facts = dict(measure.machine(folder))
        try:
            bench = Bench(folder, options)
            for name in (name for name in ROWS if name in options.rows):
                print(time.strftime("%T"), name, file=sys.stderr, flush=True)
                results[name] = getattr(bench, name)()
        except (Failure, Skipped, AssertionError, OSError) as why:  # the rows before it are still reported
            error = f"bench: {why}"
    print(SETTINGS, table.plain(report(results)), sep="\n\n")
    if options.write and results:
        write(results, facts)
    sys.exit(error)


if __name__ == "__main__":
    main()
