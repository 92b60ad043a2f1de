#!/usr/bin/env tests/python
"""The table of failures in docs/reference/OPERATIONS.md, judged by librdkafka while each failure lasts.

Nodes and clients have their default timeouts. Only with STREAMIT_TEST_FULL=1 does a failure outlast them, and do the
times of the table count. `sim_cluster --lasting` has many more pairs of failures.
"""

import collections
import errno
import itertools
import logging
import os
import time
import unittest

import confluent_kafka

import faultfs
import harness
import kafka_wire
import moves
from cluster import ClusterCase
from kafka_wire import Error

PARTITIONS = range(3)
LASTS_S = 65  # the timers that react to a failure take up to a minute, in nodes and in clients
BRIEFLY_S = 10
START_S = 10  # what the guide adds for a new client
FOREVER_US = 3600 * 10**6
RETURNS = "a node or a disk returns"


def allowed_wait_s(failure):
    """The column "Kafka clients" of a row of the guide."""
    guide = harness.read(os.path.join(harness.ROOT, "docs", "reference", "OPERATIONS.md")).decode()
    (row,) = [line for line in guide.splitlines() if line.startswith(f"| {failure} |")]
    return int(row.split("|")[4].removesuffix(" s "))


class Clients:
    """A producer and a consumer of one topic that keep running, and new ones in each round. Records are numbers."""

    def __init__(self, cluster, topic):
        self.topic = topic
        self.settings = {"bootstrap.servers": cluster.kafka, "logger": logging.getLogger()}
        self.numbers = itertools.count()
        self.acknowledged, self.read, self.errors = set(), set(), []
        self.producer = confluent_kafka.Producer(self.settings)
        self.consumer = self.new_consumer(in_group=False)

    def new_consumer(self, in_group):
        group = f"{self.topic}-{next(self.numbers)}"
        consumer = confluent_kafka.Consumer(
            {**self.settings, "group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        )
        if in_group:
            consumer.subscribe([self.topic])
        else:
            start = confluent_kafka.OFFSET_BEGINNING
            consumer.assign([confluent_kafka.TopicPartition(self.topic, p, start) for p in PARTITIONS])
        return consumer

    def send(self, producer):
        """Send a record to each partition, and return the records."""
        records = [next(self.numbers) for _ in PARTITIONS]
        for partition, record in enumerate(records):
            producer.produce(self.topic, str(record), partition=partition, on_delivery=self._delivered)
        return set(records)

    def _delivered(self, error, message):
        if error:
            self.errors.append(error)
        else:
            self.acknowledged.add(int(message.value()))

    def _receive(self, consumer):
        return {int(message.value()) for message in consumer.consume(1000, 0) if not message.error()}

    def round(self, limit_s, writes=True, groups=True):
        """Both producers write. The running consumer reads that, and the new one all that was acknowledged before.
        Returns how many seconds each client has waited."""
        start, waits = time.monotonic(), collections.Counter()
        earlier, read_again = set(self.acknowledged), set()
        new_producer = confluent_kafka.Producer({**self.settings, "enable.idempotence": True})  # as in Java
        new_consumer = self.new_consumer(in_group=groups)
        sent = self.send(self.producer) if writes else set()
        sent_by_new = self.send(new_producer) if writes else set()

        def all_are_served():
            self.producer.poll(0)
            new_producer.poll(0)
            assert not self.errors, self.errors
            self.read |= self._receive(self.consumer)
            read_again.update(self._receive(new_consumer))

            missing = {
                "the running producer": sent - self.acknowledged,
                "the new producer": sent_by_new - self.acknowledged,
                "the running consumer": (earlier | sent) - self.read,
                "the new consumer": earlier - read_again,
            }
            for client in filter(missing.get, missing):
                waits[client] = round(time.monotonic() - start, 1)
                allowed_s = limit_s + (START_S if "new" in client else 0)
                assert waits[client] <= allowed_s, f"{client} waits for {missing[client]} after {allowed_s} s"
            return not any(missing.values())

        try:
            harness.until("all clients are served", all_are_served, limit_s + harness.WAIT_S)
            return waits
        finally:
            new_consumer.close()

    def transact(self, limit_s):
        """A new producer commits a transaction on all partitions. The next round reads its records."""
        deadline = time.monotonic() + limit_s + START_S
        producer = confluent_kafka.Producer({**self.settings, "transactional.id": f"{self.topic}-{next(self.numbers)}"})

        producer.init_transactions(limit_s + START_S)
        producer.begin_transaction()
        self.send(producer)
        producer.commit_transaction(max(0, deadline - time.monotonic()))


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class Lasting(ClusterCase):
    def begin(self, nodes=3, controllers=0, racks="", separate_disks=False, proxied=False):
        """Start a cluster. `node.layer` is beneath the separate disk of a node, or else beneath its data folder."""
        self.fleet = self.cluster(brokers=nodes, patient=not harness.FULL, proxied=proxied)
        for node in self.nodes:
            disk = self.path(f"disk{node.id}") if separate_disks else node.data_dir
            os.mkdir(disk)
            node.layer = faultfs.Layer(self.folder, disk, name=f"layer{node.id}")
            self.addCleanup(node.layer.close)
            node.prefix = node.layer.prefix()

            if separate_disks:
                moves.add_disk(node).sets.append(f"plugins.disk2.folder={disk}")
            if racks:
                node.sets.append(f"broker.rack={racks[node.id - 1]}")
            if node.id <= controllers:
                node.sets.append("broker.controller_only=true")

        def votes_are_at_rest():
            ids = sorted(node.id for node in self.voters())
            if racks:
                return sorted(racks[i - 1] for i in ids) == ["a", "b", "c"]
            return ids == [1, 2, 3] if controllers else len(ids) == 3

        self.fleet.start()
        harness.until("the votes are at rest", votes_are_at_rest)

    def voters(self):
        """The controller is the first."""
        state = self.fleet.wait_formed()
        ids = [node["id"] for node in state["nodes"] if node["voter"]]
        return [self.fleet[i] for i in sorted(ids, key=lambda i: i != state["controller"])]

    def create(self, topic, replicas, storage="storage_mmap", one_leader=False):
        """Create a topic on these nodes, and return its clients. Each node leads a partition, or the first all."""
        ids = [node.id for node in replicas]
        request = {
            "name": topic,
            "num_partitions": -1,
            "replication_factor": -1,
            "assignments": [
                {"partition_index": p, "broker_ids": ids if one_leader else ids[p:] + ids[:p]} for p in PARTITIONS
            ],
            "configs": [{"name": "storage", "value": storage}],
        }
        with kafka_wire.Connection(replicas[0].kafka) as wire:
            response = wire.call("CreateTopics", 5, topics=[request], timeout_ms=harness.WAIT_S * 1000)
        self.assertEqual(response["topics"][0]["error_code"], Error.NONE, response)

        clients = Clients(self.fleet, topic)
        self.addCleanup(clients.consumer.close)
        return clients

    def in_use(self, topic, replicas, **options):
        """Like create, but the clients have connected and written."""
        clients = self.create(topic, replicas, **options)
        clients.transact(harness.WAIT_S)
        for _ in range(2):  # the group of the second round has records to read
            clients.round(harness.WAIT_S)
        self.fleet.wait_in_sync(topic)
        return clients

    def goes_on(self, clients, *failures, for_s=LASTS_S, **services):
        """No client may wait longer than these rows of the guide allow together."""
        limit_s = sum(map(allowed_wait_s, failures))
        if not harness.FULL:
            clients.round(harness.WAIT_S, **services)
            return

        end = time.monotonic() + for_s
        longest = clients.round(limit_s, **services)
        while time.monotonic() < end:
            time.sleep(1)
            if services.get("groups", True):  # their coordinators have the same needs
                clients.transact(limit_s)
            longest |= clients.round(limit_s, **services)
        print(f"\n{' and '.join(failures)}: clients waited up to {dict(longest)}", flush=True)

    def hang(self, node):
        node.layer.rule("open", "write", "sync", delay_us=FOREVER_US)

    def crash(self, *nodes):
        """They fail at the same moment, so none of them can fence another."""
        for node in nodes:
            node.pause()
        for node in nodes:
            node.kill()

    def test_most_voters_are_down(self):
        self.begin(nodes=5)
        lost = self.voters()[:2]
        others = [node for node in self.nodes if node not in lost]
        intact = self.in_use("intact", others)
        readable = self.in_use("readable", [others[0], *lost], one_leader=True)

        since = len(others[0].logs())
        self.crash(*lost)
        others[0].wait_log("contact_lost", since)
        self.goes_on(intact, "most voters are down", groups=False)
        self.goes_on(readable, "most voters are down", for_s=0, writes=False, groups=False)

        self.fleet.start(*(node.id for node in lost))
        self.goes_on(readable, RETURNS, for_s=0)

    def test_most_voters_freeze(self):
        self.begin(nodes=5)
        lost = self.voters()[:2]
        others = [node for node in self.nodes if node not in lost]
        intact = self.in_use("intact", others)

        for node in lost:
            node.pause()
        self.goes_on(intact, "most voters freeze or lose power", groups=False)

        for node in lost:
            node.resume()
        self.goes_on(intact, RETURNS, for_s=0)

    def test_the_only_node_that_has_not_frozen_returns_records(self):
        self.begin()
        *lost, survivor = self.voters()
        readable = self.in_use("readable", [survivor, *lost], one_leader=True)

        since = len(survivor.logs())
        for node in lost:
            node.pause()
        survivor.wait_log("contact_lost", since)
        self.goes_on(readable, "most voters freeze or lose power", writes=False, groups=False)
        self.assertEqual(self.cli(survivor, "cluster", "describe", options=["--json"]).json["controller"], -1)

        for node in lost:
            node.resume()
        self.goes_on(readable, RETURNS, for_s=0)

    def test_followers_pause_without_controllers(self):
        self.begin(nodes=6, controllers=3)
        leader, *followers = self.fleet.running[3:]
        clients = self.in_use("t", [leader, *followers])

        self.crash(*self.voters())
        self.goes_on(clients, "most voters are down")

        for node in followers:
            node.pause()
        clients.send(clients.producer)
        time.sleep(BRIEFLY_S)
        for node in followers:
            node.resume()
        self.goes_on(clients, "most voters are down", RETURNS, for_s=BRIEFLY_S)

    def test_replicas_crash_one_after_the_other(self):
        self.begin(nodes=6, controllers=3)
        first, second, _ = brokers = self.fleet.running[3:]
        clients = self.in_use("t", brokers)

        self.crash(first)
        self.goes_on(clients, "a process crashes")

        # The last replica has not heard yet that these records are acknowledged. It must serve all earlier ones.
        for partition in PARTITIONS:
            clients.producer.produce("t", "-1", partition=partition)
        self.assertEqual(clients.producer.flush(harness.WAIT_S), 0)
        self.crash(second)
        self.goes_on(clients, "two of three replicas are down", for_s=BRIEFLY_S, writes=False, groups=False)

        first.start()
        self.goes_on(clients, RETURNS, for_s=0)

    def test_the_controller_freezes(self):
        self.begin()
        clients = self.in_use("t", self.fleet.running)
        controller = self.voters()[0]

        controller.pause()
        self.goes_on(clients, "a machine freezes or loses power")
        controller.resume()
        self.goes_on(clients, RETURNS, for_s=0)

    def test_the_controller_is_cut_off(self):
        self.begin(proxied=True)
        clients = self.in_use("t", self.fleet.running)

        self.fleet.cut(self.voters()[0].id)
        self.goes_on(clients, "a node is cut off from the others")
        self.fleet.heal()
        self.goes_on(clients, RETURNS, for_s=0)

    def test_followers_cannot_reach_a_leader_and_the_controller_crashes(self):
        failure = "only its followers cannot reach a leader"
        self.begin(nodes=6, controllers=3, proxied=True)
        leader, *followers = brokers = self.fleet.running[3:]
        clients = self.in_use("t", brokers)
        controller = self.voters()[0]

        for follower in followers:
            self.fleet.network.cut(follower.id, leader.id)
        self.goes_on(clients, failure)
        self.crash(controller)
        self.goes_on(clients, failure, "a process crashes", for_s=BRIEFLY_S)

    def test_a_rack_returns_when_another_one_fails(self):
        failure = "a rack is down or cut off"
        self.begin(nodes=5, racks="abcab")
        clients = self.in_use("t", self.fleet.running[:3])

        self.crash(self.fleet[3])
        self.goes_on(clients, failure)

        voters = set(self.voters())
        racks = {self.fleet[1], self.fleet[4]}, {self.fleet[2], self.fleet[5]}
        self.crash(*max(racks, key=lambda rack: len(rack & voters)))
        self.fleet[3].start()
        self.goes_on(clients, failure, RETURNS, for_s=BRIEFLY_S)

    def test_the_disk_of_the_controller_hangs(self):
        self.begin()
        clients = self.in_use("t", self.fleet.running)
        controller, other, _ = self.voters()

        self.hang(controller)
        self.goes_on(clients, "the disk of the data folder hangs")

        self.crash(other)
        controller.layer.clear()
        self.goes_on(clients, "a process crashes", RETURNS, for_s=BRIEFLY_S)

    def test_syncs_hang_while_a_topic_is_created(self):
        self.begin()
        self.in_use("old", self.fleet.running)
        voters = self.voters()

        voters[1].layer.rule("sync", delay_us=FOREVER_US)
        self.goes_on(self.create("new", voters), "only the syncs of that disk hang")

    def test_a_separate_disk_hangs_and_then_another_one_fails(self):
        failure = "a separate disk hangs or fails"
        self.begin(separate_disks=True)
        clients = self.in_use("t", self.fleet.running, storage="disk2")

        self.hang(self.fleet[1])
        self.goes_on(clients, failure)

        self.fleet[2].layer.rule("open", "read", "write", "sync", error=errno.EIO)
        self.fleet[1].layer.clear()
        self.goes_on(clients, failure, RETURNS, for_s=BRIEFLY_S)

    def test_all_separate_disks_hang_and_the_nodes_crash(self):
        self.begin(separate_disks=True)
        stalled = self.in_use("stalled", self.fleet.running, storage="disk2")
        healthy = self.in_use("healthy", self.fleet.running)

        for node in self.nodes:
            self.hang(node)
        stalled.send(stalled.producer)
        self.goes_on(healthy, "the disks of all nodes hang or fail")

        self.crash(*self.nodes)
        for node in self.nodes:
            node.layer.clear()
        self.fleet.start()
        self.goes_on(stalled, RETURNS, for_s=0)

    def test_all_data_folders_hang(self):
        self.begin()
        clients = self.in_use("t", self.fleet.running)

        for node in self.nodes:
            self.hang(node)
        clients.send(clients.producer)
        time.sleep(LASTS_S)

        for node in self.nodes:
            node.layer.clear()
        self.goes_on(clients, RETURNS, for_s=BRIEFLY_S)

    def test_the_controller_crashes_while_all_syncs_are_slow(self):
        failure = "syncs take up to 2 s on all nodes"
        self.begin()
        clients = self.in_use("t", self.fleet.running)
        controller = self.voters()[0]

        for node in self.nodes:
            node.layer.rule("sync", delay_us=1800000)
        self.goes_on(clients, failure, for_s=BRIEFLY_S)
        self.crash(controller)
        self.goes_on(clients, failure, "a process crashes")


if __name__ == "__main__":
    logging.disable()
    harness.main()
