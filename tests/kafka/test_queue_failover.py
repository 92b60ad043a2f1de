#!/usr/bin/env tests/python
"""Concurrent workers of a queue group on three nodes, each of which is killed in turn."""

import collections
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import cluster
import harness
import kafka_load
import kafka_queue
import kafka_wire
from kafka_queue import ACCEPT, REJECT, RELEASE, Session, Worker
from kafka_wire import Error

PARTITIONS, WORKERS = 3, 4
DEAD_LETTERS = {"errors.deadletterqueue.topic.name": "dead", "errors.deadletterqueue.copy.record.enable": "true"}


def verdict(number, count):
    return REJECT if number % 20 == 0 else RELEASE if number % 7 == 0 and count == 1 else ACCEPT


class Failover(cluster.ClusterCase):
    def produce(self, producer):
        errors = []
        while not self.produced.wait(0.01):
            producer.produce(
                "t",
                str(self.sent),
                partition=self.sent % PARTITIONS,
                on_delivery=lambda error, _: error and errors.append(error),
            )
            producer.poll(0)
            self.sent += 1
        self.assertEqual((producer.flush(harness.WAIT_S), errors), (0, []))

    def work(self, worker):
        while not self.drained.is_set():
            asked_at, verdicts = time.monotonic(), collections.defaultdict(list)
            for delivery in worker.poll(10):
                number = int(delivery.value)
                self.assertLessEqual(
                    asked_at, self.confirmed_at.get(number, asked_at), f"{delivery} after its accept was confirmed"
                )
                verdicts[verdict(number, delivery.count)].append(delivery)
            self.accepted.update([int(delivery.value) for delivery in verdicts[ACCEPT]])
            for kind, deliveries in verdicts.items():
                for delivery in worker.acknowledge(deliveries, kind):
                    if kind == ACCEPT:
                        self.confirmed_at.setdefault(int(delivery.value), time.monotonic())

    def wait(self, what, condition):
        """It fails as soon as a thread has failed."""
        harness.until(what, lambda: any(job.done() and job.result() for job in self.jobs) or condition())

    def wait_progress(self):
        mark = self.sent
        self.wait(
            "new records of each partition are accepted",
            lambda: len({n % PARTITIONS for n in list(self.confirmed_at) if n > mark + 20}) == PARTITIONS,
        )

    def check_leader_hint(self, brokers):
        leader = brokers.leader("t", 0)
        with kafka_wire.Connection(brokers[leader.id % 3 + 1].kafka) as wire:
            (topic,) = wire.call("Metadata", 12, topics=[{"name": "t"}])["topics"]
            key, session = (topic["topic_id"], 0), Session(wire, "g")
            for answer in session.fetch({key: []}), session.acknowledge({key: [(0, 0, ACCEPT)]}):
                row = kafka_queue.rows_of(answer)[key]
                self.assertEqual(
                    (row["error_code"], row["current_leader"]),
                    (
                        Error.NOT_LEADER_OR_FOLLOWER,
                        {"leader_id": leader.id, "leader_epoch": topic["partitions"][0]["leader_epoch"]},
                    ),
                )
                self.assertEqual(
                    [f"{node['host']}:{node['port']}" for node in answer["node_endpoints"]], [leader.kafka]
                )

    def test_new_settings_apply_on_all_nodes_at_once(self):
        """Otherwise the coordinator could start a new group at `latest`, right after it was set to `earliest`."""
        brokers = self.cluster()
        brokers.start()
        brokers.wait_voters()
        key = "share.delivery.count.limit"
        resources = [{"resource_type": kafka_queue.GROUP, "resource_name": "g", "configuration_keys": [key]}]
        wires = [self.enterContext(kafka_wire.Connection(node.kafka)) for node in brokers.running]
        for value, node in enumerate(3 * list(brokers.running), 1):
            self.assertEqual(kafka_queue.set_settings(node.kafka, "g", {key: value}), Error.NONE)
            seen = [
                wire.call("DescribeConfigs", 4, resources=resources)["results"][0]["configs"][0]["value"]
                for wire in wires
            ]
            self.assertEqual(seen, 3 * [str(value)])

    def wait_divided(self, brokers, workers, leader_counts):
        """Until the workers have all partitions of that many leaders each, none is left out, and the description
        agrees."""

        def divided():
            for worker in workers:
                worker.heartbeat_at, worker.stale = 0, True
                worker.poll(wait_ms=0)

            # A worker counts as crashed after a second, and the polls may take longer. So all report back first, and
            # then each gets its assignment.
            for worker in 2 * workers:
                worker.heartbeat()

            leaders = workers[0].leaders
            own = [{leaders.get(key) for key in worker.assigned} for worker in workers]
            if sorted(map(len, own)) != leader_counts or set().union(*own) != {node.kafka for node in brokers.running}:
                return False

            described = {}
            for node in brokers.running:
                with kafka_wire.Connection(node.kafka) as wire:
                    (group,) = wire.call("ShareGroupDescribe", 1, group_ids=["g"])["groups"]
                described.update(
                    {member["member_id"]: kafka_queue.keys_of(member["assignment"]) for member in group["members"]}
                )
            return all(
                worker.assigned == described.get(worker.member) == {key for key in leaders if leaders[key] in nodes}
                for worker, nodes in zip(workers, own)
            )

        harness.until(f"the workers have {leader_counts} leaders", divided)

    def test_workers_divide_the_leaders(self):
        brokers = self.cluster(sets=["broker.offsets_partitions=1", "broker.leader_rebalance_interval_ms=1000"])
        brokers.start()
        brokers.wait_voters()
        for topic in "t", "u":
            self.cli(brokers.servers, "topic", "create", topic, "--partitions", 3, "--replication", 3)
            brokers.wait_in_sync(topic)
        self.assertEqual(
            kafka_queue.set_settings(
                brokers.kafka, "g", {"share.heartbeat.interval.ms": 500, "share.session.timeout.ms": 1800000}
            ),
            Error.NONE,
        )

        def join(*topics):
            worker = Worker(brokers.kafka, "g", topics)
            self.addCleanup(worker.crash)
            return worker

        workers = []
        for leader_counts in [3], [2, 2], [1, 1, 1], [1, 1, 1, 1]:
            workers.append(join("t", "u"))
            self.wait_divided(brokers, workers, leader_counts)
        self.wait_divided(brokers, [join("u")], [3])  # each subscription is divided by itself

        workers.pop(1).crash()  # its session outlasts the test
        self.wait_divided(brokers, workers, [1, 1, 1])
        workers.pop(0).close()
        self.wait_divided(brokers, workers, [2, 2])

        workers += [join("t", "u") for _ in range(4)]
        self.wait_divided(brokers, workers, 6 * [1])
        brokers[brokers.leader("__consumer_offsets", 0).id % 3 + 1].stop()
        self.wait_divided(brokers, workers, 6 * [1])

    def test_every_record_is_accepted_or_a_dead_letter(self):
        brokers = self.cluster(
            sets=["broker.offsets_partitions=1", "broker.leader_rebalance_interval_ms=0"]
        )  # a deposed leader may deliver again
        brokers.start()
        brokers.wait_voters()
        for topic, partitions in ("t", PARTITIONS), ("dead", 1):
            self.cli(brokers.servers, "topic", "create", topic, "--partitions", partitions, "--replication", 3)
            brokers.wait_in_sync(topic)
        self.assertEqual(
            kafka_queue.set_settings(brokers.kafka, "g", {**DEAD_LETTERS, "share.delivery.count.limit": 100}),
            Error.NONE,
        )
        workers = [self.enterContext(Worker(brokers.kafka, "g", ["t"])) for _ in range(WORKERS)]
        self.check_leader_hint(brokers)

        self.sent, self.accepted, self.confirmed_at = 0, set(), {}
        self.produced, self.drained = threading.Event(), threading.Event()
        pool = self.enterContext(ThreadPoolExecutor(WORKERS + 1))
        self.addCleanup(self.produced.set)
        self.addCleanup(self.drained.set)
        self.jobs = [
            pool.submit(self.produce, kafka_load.idempotent_producer(brokers)),
            *(pool.submit(self.work, worker) for worker in workers),
        ]
        for node_id in 1, 2, 3:
            for topic in "t", "dead", "__consumer_offsets":
                brokers.wait_in_sync(topic)
            self.wait_progress()
            brokers[node_id].kill()
            self.wait_progress()
            brokers.start(node_id)
        self.produced.set()
        self.jobs[0].result()
        self.wait(
            "the queue is empty",
            lambda: sum(row["committed"] for row in (brokers.ask("group", "describe", "g") or {}).get("partitions", []))
            == self.sent,
        )
        self.drained.set()
        for job in self.jobs:
            job.result()

        rejected = {number for number in range(self.sent) if verdict(number, 1) == REJECT}
        self.assertEqual(self.accepted, set(range(self.sent)) - rejected)
        self.assertEqual(
            set(
                map(int, self.cli(brokers.servers, "consume", "dead", "--from", "beginning", "--until-end").out.split())
            ),
            rejected,
        )


if __name__ == "__main__":
    harness.main()
