#!/usr/bin/env tests/python
"""Queue groups with unmodified share consumers for Java, Go and Python, with Kafka's tools, and with the programs of
the guide."""

import collections
import contextlib
import itertools
import json
import os
import shlex
import subprocess
import sys
import time

import confluent_kafka

import grpc_client
import guides
import harness
import java_case
import kafka_java
import kafka_libraries
import kafka_wire
import record_batch
from kafka_load import QUIET

JAVA = "kafka-clients (Java)"
VERSIONS = {
    JAVA: kafka_java.VERSION,
    **{name: kafka_libraries.VERSIONS[name] for name in ("franz-go", "confluent-kafka")},
}
Event = collections.namedtuple(
    "Event", "value partition count ms"
)  # a line of the command `worker` of clients/README.md


def events(worker, kind):
    return [Event(value, *map(int, line.split(","))) for value, lines in worker.printed(kind).items() for line in lines]


class QueueClientCase(java_case.JavaCase):
    def queue(self, name, *settings, partitions=1):
        """A topic and a group of this name, and the dead-letter topic NAME-dead."""
        for topic in name, f"{name}-dead":
            self.streamit("topic", "create", topic, "--partitions", partitions, "--replication", 3)
        settings = [
            "share.auto.offset.reset=earliest",
            f"errors.deadletterqueue.topic.name={name}-dead",
            "errors.deadletterqueue.copy.record.enable=true",
            *settings,
        ]
        for node in self.nodes:  # each answers when it has the settings
            self.cli(
                node,
                "group",
                "alter",
                name,
                *(word for setting in settings for word in ("--config", setting)),
                options=self.brokers.options,
            )

    def ten_jobs(self, name, *settings):
        self.queue(name, *settings)
        self.streamit("produce", name, "--linger-ms", 10000, data="".join(f"job{i}\n" for i in range(10)).encode())

    def read(self, topic):
        return self.streamit("consume", topic, "--from", "beginning", "--until-end").out.split()

    def drained(self, name):
        """Waits until every record is finished, and returns the dead letters."""

        def rows():
            return (self.brokers.ask("group", "describe", name) or {}).get("partitions", [])

        harness.until(lambda: f"{name} is drained: {rows()}", lambda: {row["lag"] for row in rows()} == {0})
        return sorted(self.read(f"{name}-dead"))


class Guide(java_case.JavaCase):
    def follow(self, command):
        node = self.node().start()

        def shell(index):
            env = {
                **os.environ,
                "PATH": f"{os.path.dirname(harness.CLI)}:{os.environ['PATH']}",
                "STREAMIT_SERVER": node.server,
            }
            done = subprocess.run(
                ["sh", "-ec", guides.block("queues.md", "sh", index)],
                env=env,
                capture_output=True,
                text=True,
                timeout=harness.WAIT_S,
                check=False,
            )
            self.assertEqual(done.returncode, 0, done.stderr)
            return done.stdout

        shell(0)
        worker = self.program(
            "worker",
            command(lambda language: guides.block("queues.md", language).replace("localhost:9092", node.kafka)),
        )
        letter = worker.until("there is a dead letter", lambda: shell(1))
        self.assertEqual(json.loads(letter)["value"], "four")
        for header in "topic", "partition", "offset", "group", "delivery.count", "message":
            self.assertIn(f'"__dlq.errors.{header}"', letter)
        worker.until(
            "there is no lag",
            lambda: {row["lag"] for row in self.cli(node, "--json", "group", "describe", "workers").json["partitions"]}
            == {0},
        )
        self.assertEqual(sorted(map(int, harness.read(worker.out).split())), [6, 10])
        self.assertIn("jobs-dead", shell(2))
        self.assertNotIn(b"delivered again", harness.read(worker.log))

    def test_java(self):
        self.follow(lambda source: kafka_java.command(self.write("Worker.java", source("java"))))

    def test_python(self):
        self.follow(lambda source: [*kafka_libraries.python_program()[:-1], "-c", source("python")])


class Java(QueueClientCase):
    def test_share_consumer(self):
        """The checks are in java/Queues.java."""
        self.three_nodes()
        for check, what, dead, *settings in (
            ("implicit", "implicit acknowledgement", []),
            ("explicit", "accept, release, reject, and a close with locked records", ["job2", "job5", "job8"]),
            ("recordLimit", "record_limit", []),
            ("renew", "renewed and expired locks", [], f"share.record.lock.duration.ms={2 * harness.EXPIRY_MS}"),
        ):
            with self.subTest(check), java_case.judged(JAVA, f"share consumer: {what}"):
                self.ten_jobs(check, "share.retry.backoff.ms=0", *settings)
                self.main("Queues", self.brokers.kafka, check, check)
                self.assertEqual(self.drained(check), dead)


class Tools(QueueClientCase, java_case.ToolCase):
    CONSOLE, GROUPS = "consumer.ConsoleShareConsumer", "consumer.group.ShareGroupCommand"

    def take(self, name, count, options=""):
        text = self.tool(self.CONSOLE, f"--topic {name} --group {name} --max-messages {count} {options}")
        return [int(line[3:]) for line in text.splitlines() if line.startswith("job")]

    def consumers(self):
        """ConsoleShareConsumer, VerifiableShareConsumer"""
        self.ten_jobs("c", "share.retry.backoff.ms=0")
        self.assertEqual(self.take("c", 10, "--release"), list(range(10)))
        self.assertEqual(self.take("c", 2, "--reject"), [0, 1])
        self.assertEqual(self.take("c", 8), list(range(2, 10)))
        self.assertEqual(self.drained("c"), ["job0", "job1"])
        for mode in "auto", "sync", "async":
            text = self.tool(
                "VerifiableShareConsumer",
                f"--topic c --group-id {mode} --acknowledgement-mode {mode} --max-messages 10 "
                "--offset-reset-strategy earliest",
            )
            lines = [json.loads(line) for line in text.splitlines()]
            self.assertEqual(
                [(line["count"], line["success"]) for line in lines if line["name"] == "offsets_acknowledged"],
                [(10, True)],
                text,
            )

    def groups(self):
        """ShareGroupCommand: list, describe, members, state, reset, delete offsets, delete; GroupsCommand with a share
        group"""
        self.ten_jobs("g")
        worker = self.java(
            "worker",
            f"org.apache.kafka.tools.{self.CONSOLE}",
            "--bootstrap-server",
            self.brokers.kafka,
            "--command-config",
            self.client,
            "--topic",
            "g",
            "--group",
            "g",
        )
        self.drained("g")
        self.shows("GroupsCommand", "--list --share", r"\ng +Share +share")
        self.shows("consumer.group.ConsumerGroupCommand", "--list", r"\A\s*\Z")
        self.shows(self.GROUPS, "--list --state", r"\ng +Stable")
        self.shows(self.GROUPS, "--describe --group g --state", r"Stable +1\b")
        self.shows(self.GROUPS, "--describe --group g --members --verbose", r"console-share-consumer .* g:0")
        self.shows(self.GROUPS, "--describe --group g", r"\ng +g +0 +10 +0\b")
        for change in "--delete", "--delete-offsets --topic g", "--reset-offsets --topic g --to-earliest --execute":
            self.assertRegex(
                self.tool(self.GROUPS, f"--group g {change}", status=None), "(?i)not ?empty|stop all workers"
            )
        worker.process.terminate()
        worker.process.wait(harness.WAIT_S)
        self.shows(self.GROUPS, "--describe --group g --state", r"Empty +0\b")
        for target, first in ("--to-offset 6", 6), ("--to-datetime 2020-01-01T00:00:00.000", 0):
            self.tool(self.GROUPS, f"--reset-offsets --group g --topic g {target} --execute")
            self.shows(self.GROUPS, "--describe --group g", rf"\ng +g +0 +{first} +{10 - first}\b")
            self.assertEqual(self.take("g", 10 - first), list(range(first, 10)))
        self.assertIn("Successful", self.tool(self.GROUPS, "--delete-offsets --group g --topic g"))
        self.assertEqual(self.take("g", 10), list(range(10)))
        self.assertIn("was successful", self.tool(self.GROUPS, "--delete --group g"))
        self.assertNotIn("g", self.tool(self.GROUPS, "--list").split())
        self.shows(self.GROUPS, "--describe --group g", "GroupIdNotFoundException")

    def configs(self):
        """ConfigCommand: groups"""
        group = "--entity-type groups --entity-name new"
        self.tool(
            "ConfigCommand", f"{group} --alter --add-config share.delivery.count.limit=3,share.retry.backoff.ms=1000"
        )
        self.shows("ConfigCommand", f"{group} --describe", r"DYNAMIC_GROUP_CONFIG:share.delivery.count.limit=3")
        self.shows("ConfigCommand", "--entity-type groups --describe", r"group new .*share.retry.backoff.ms=1000")
        self.tool("ConfigCommand", f"{group} --alter --delete-config share.delivery.count.limit")
        self.shows("ConfigCommand", f"{group} --describe --all", r"  share.delivery.count.limit=5")
        self.assertIn(
            "InvalidConfiguration",
            self.tool(
                "ConfigCommand", f"{group} --alter --add-config share.isolation.level=read_uncommitted", status=1
            ),
        )

    def rights(self):
        """ConsoleShareConsumer and ConfigCommand with the least rights"""
        self.ten_jobs("jobs")
        for user in "owner", "worker":
            self.streamit("user", "create", user, "--new-password-file", self.path("password"))
        for line in guides.block("queues.md", "sh", 3).splitlines():
            self.streamit(*shlex.split(line)[1:])
        alter = (
            "--entity-type groups --entity-name workers --alter --add-config share.auto.offset.reset=earliest,"
            "errors.deadletterqueue.topic.name=jobs-dead,errors.deadletterqueue.copy.record.enable=true"
        )
        for user, answer in ("owner", "Completed"), ("worker", "GroupAuthorizationException"):
            self.client = self.properties("user.properties", self.scram(user))
            self.shows("ConfigCommand", alter, answer)
        self.assertIn("job0", self.tool(self.CONSOLE, "--topic jobs --group workers --max-messages 1 --reject"))
        self.assertEqual(harness.until("there is a dead letter", lambda: self.read("jobs-dead")), ["job0"])

    def test_with_tls_and_scram(self):
        self.three_nodes(secure=True)
        self.client = self.properties("client.properties", self.scram("admin"))
        self.judge(self.consumers, self.groups, self.configs, self.rights)


class Workers(QueueClientCase):
    COUNTS = {
        "accept": [1],
        "retry": [1, 2],
        "release": [1, 2, 3, 4, 5],
        "reject": [1],
    }  # the deliveries of each kind, without a fault

    def setUp(self):
        super().setUp()
        self.programs = {"franz-go": kafka_libraries.go_program(), "confluent-kafka": kafka_libraries.python_program()}
        self.three_nodes(sets=["broker.leader_rebalance_interval_ms=1h", "broker.compaction_interval_ms=200"])
        self.producer = confluent_kafka.Producer(
            {
                "bootstrap.servers": self.brokers.kafka,
                "transactional.id": "jobs",
                "batch.num.messages": 7,
                "compression.type": "lz4",
                **QUIET,
            }
        )
        self.addCleanup(delattr, self, "producer")
        self.producer.init_transactions(harness.WAIT_S)
        self.numbers, self.changes = itertools.count(), []

    def worker(self, client, topic):
        if client == JAVA:
            return self.java("java", "QueueWorker", self.brokers.kafka, topic)
        return self.program(client, [*self.programs[client], client, self.brokers.kafka, "worker", topic])

    def feed(self, topic, rounds):
        """Aborts one transaction and commits another. Returns the committed values."""
        for kinds, end in (["aborted"] * 5, self.producer.abort_transaction), (
            ["accept"] * 16 + list(self.COUNTS),
            self.producer.commit_transaction,
        ):
            values = [f"{kind}-{next(self.numbers)}" for kind in kinds * rounds]
            self.producer.begin_transaction()
            for i, value in enumerate(values):
                self.producer.produce(topic, value, partition=i % 3)
            self.producer.flush(harness.WAIT_S)
            end(harness.WAIT_S)
        return set(values)

    def finish(self, topic, committed, *workers):
        """Waits until all is done, and returns the dead letters."""

        def missing():
            return committed.difference(*(worker.printed("delivered") for worker in workers))

        harness.until(lambda: f"{sorted(missing())} are delivered", lambda: not missing())
        return self.drained(topic)

    def stop(self, topic, *workers):
        for worker in workers:
            os.write(worker.process.stdin.fileno(), b"\n")
            self.assertEqual(worker.process.wait(harness.WAIT_S), 0, worker.tail())
        harness.until(
            "the workers have left", lambda: self.streamit("--json", "group", "describe", topic).json["members"] == []
        )

    def test_each_client_alone(self):
        for number, (client, version) in enumerate(VERSIONS.items()):
            with self.subTest(client), java_case.judged(
                client, "share consumer: delivery counts, backoff, dead letters, aborted transactions", version
            ):
                topic = f"jobs{number}"
                self.queue(topic, "share.retry.backoff.ms=20", partitions=3)
                worker = self.worker(client, topic)
                committed = self.feed(topic, 2) | self.feed(topic, 1)
                bad = {value for value in committed if value.startswith(("release", "reject"))}
                self.assertEqual(self.finish(topic, committed, worker), sorted(bad))
                self.assertEqual(
                    sorted((event.value, event.count) for event in events(worker, "delivered")),
                    sorted((value, count) for value in committed for count in self.COUNTS[value.split("-")[0]]),
                )
                worker.until("all accepts are confirmed", lambda: worker.printed("confirmed").keys() == committed - bad)
                self.stop(topic, worker)

    def test_compacted_topic(self):
        """Batches lose their first and their last record, or all. The workers must acknowledge these gaps."""
        for number, (client, version) in enumerate(VERSIONS.items()):
            with self.subTest(client), java_case.judged(client, "share consumer: a compacted topic", version):
                topic = f"jobs{number}"
                self.queue(topic)
                self.streamit(
                    "topic",
                    "alter",
                    topic,
                    "--config",
                    "cleanup.policy=compact",
                    "--config",
                    "segment.bytes=16384",
                    "--config",
                    "min.cleanable.dirty.ratio=0.01",
                )
                with grpc_client.Client(self.brokers.leader(topic, 0)) as writer:
                    for i in range(50):
                        keys = "old", f"live{i}" if i % 3 else "old", "old"
                        writer.produce(
                            topic,
                            0,
                            record_batch.encode(
                                [
                                    record_batch.Record(f"accept-{i}-{k}".encode(), key.encode().ljust(1000))
                                    for k, key in enumerate(keys)
                                ]
                            ),
                        )
                harness.until("the log is compacted", lambda: len(self.read(topic)) < 60)
                worker = self.worker(client, topic)
                self.assertEqual(self.drained(topic), [])
                self.assertLessEqual(set(self.read(topic)), worker.printed("delivered").keys())
                self.assertEqual({event.count for event in events(worker, "delivered")}, {1})
                self.assertEqual(sum(node.metric("streamit_queue_expired_locks_total", 0) for node in self.nodes), 0)
                self.stop(topic, worker)

    def change_leaders(self, change):
        begin = time.time()
        change()
        self.changes.append((int(begin * 1000), time.time() * 1000))

    def elect_preferred_leaders(self):
        def knows(node):
            with kafka_wire.Connection(node.kafka) as wire:
                return all(
                    row["leader_id"] == row["replica_nodes"][0]
                    for topic in wire.call("Metadata", 1, topics=None)["topics"]
                    for row in topic["partitions"]
                )

        harness.until(
            "the preferred replicas lead",
            lambda: self.brokers.ask("topic", "elect-leaders") and all(map(knows, self.nodes)),
        )

    def late_deliveries(self, worker, accepts):
        """The records that a node delivered to this worker after their accept was confirmed.

        A client fetches ahead, by less than two polls of a partition. So it can return a record whose lock it has lost
        meanwhile, and which another worker has accepted. Then that worker had a higher delivery count, or the leader
        changed between the fetch and the accept."""
        deliveries = events(worker, "delivered")
        for event in deliveries:
            for accept in accepts[event.value]:
                if accept.ms < event.ms and accept.count <= event.count:
                    polls = sorted(
                        {other.ms for other in deliveries if other.partition == event.partition and other.ms < event.ms}
                    )
                    fetched_after = [0, 0, *polls][-2]
                    if not any(fetched_after <= end and begin <= accept.ms for begin, end in self.changes):
                        yield event, accept

    def test_each_node_is_killed(self):
        with contextlib.ExitStack() as stack:
            for client, version in VERSIONS.items():
                stack.enter_context(
                    java_case.judged(
                        client,
                        "share consumer: one group with other clients, through a kill of each of three nodes",
                        version,
                    )
                )
            self.kill_each_node()

    def kill_each_node(self):
        self.queue("jobs", "share.retry.backoff.ms=20", partitions=3)
        workers, committed = [self.worker(client, "jobs") for client in VERSIONS], set()

        def work():
            """Keeps a backlog until each worker and each partition has a new confirmed accept."""
            since = time.time() * 1000

            def stalled():
                if len(committed.difference(*(worker.printed("delivered") for worker in workers))) < 400:
                    committed.update(self.feed("jobs", 20))

                served = [{e.partition for e in events(worker, "confirmed") if e.ms > since} for worker in workers]
                idle = [worker.tail() for worker, partitions in zip(workers, served) if not partitions]
                moving = set().union(*served)
                return idle if len(moving) == 3 else [*idle, f"only these partitions move: {sorted(moving)}"]

            harness.until(lambda: "all workers make progress:\n" + "\n".join(stalled()), lambda: not stalled())

        self.brokers.wait_voters()
        work()
        for node in self.nodes:
            self.change_leaders(node.kill)
            work()
            node.start()
            self.brokers.wait_voters()
            for topic in "jobs", "jobs-dead", "__consumer_offsets", "__transaction_state":
                self.brokers.wait_in_sync(topic)
            work()
            self.change_leaders(self.elect_preferred_leaders)
            work()
        dead = set(self.finish("jobs", committed, *workers))
        deliveries = [event for worker in workers for event in events(worker, "delivered")]
        accepts = collections.defaultdict(list)
        for event in (event for worker in workers for event in events(worker, "confirmed")):
            accepts[event.value].append(event)
        # An accept can be stored although its answer is lost.
        accepted = {
            event.value
            for event in deliveries
            if event.value.startswith("accept") or event.value.startswith("retry") and event.count > 1
        }
        print(
            f"{len(committed)} records, {len(deliveries)} deliveries, {len(dead)} dead letters, "
            f"{len(accepted - accepts.keys())} accepts without a confirmation",
            file=sys.stderr,
        )
        self.assertEqual({event.value for event in deliveries} - committed, set(), "aborted records were delivered")
        self.assertEqual(accepted | dead, committed)
        self.assertEqual(
            {value for value in dead if value.startswith("accept")}, set(), "good records have used up their deliveries"
        )
        self.assertEqual(
            [late for worker in workers for late in self.late_deliveries(worker, accepts)], [], self.changes
        )
        self.stop("jobs", *workers)


if __name__ == "__main__":
    harness.main()
