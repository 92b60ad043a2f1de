#!/usr/bin/env tests/python
"""A consumer group on three nodes, while its members and the nodes fail as a seed says; then what the group processed
is compared with what was produced.

    STREAMIT_SEEDS=20 STREAMIT_FIRST_SEED=1 tests/chaos/test_groups.py

Every record is processed. One is processed twice only if a member died, or was removed, before it had committed it.
A queue group reads the same topic. After the faults, each partition, member and queue worker must make progress.
With STREAMIT_CLIENTS=kafka the group is a classic one, and its members and the producer are librdkafka's.
"""

import os
import random
import sys
import threading
import time

import harness
import kafka_load
import kafka_member
import kafka_queue
from cluster import ClusterCase
from group_member import Worker, wait_settled, wrong

SEEDS = int(os.environ.get("STREAMIT_SEEDS") or (20 if harness.FULL else 1))
FIRST = int(os.environ.get("STREAMIT_FIRST_SEED") or 1)
CLIENTS = os.environ.get("STREAMIT_CLIENTS") or "grpc"
STEPS, PARTITIONS, SESSION_MS = 12, 8, 3000
QUEUE_WORKERS = 2


class Faults:
    """What happens to the group and to its nodes. Each fault ends by itself."""

    def __init__(self, case, cluster, rng):
        self.case, self.cluster, self.rng = case, cluster, rng
        self.workers = [case.worker(cluster) for _ in range(4)]

    def _replace(self, how):
        worker = self.workers.pop(self.rng.randrange(len(self.workers)))
        getattr(worker, how)()
        self.workers.append(self.case.worker(self.cluster))

    def crash(self):
        self._replace("crash")

    def leave(self):
        self._replace("leave")

    def hang(self):
        worker = self.rng.choice(self.workers)
        worker.hang()
        time.sleep(self.rng.uniform(0, 2 * SESSION_MS / 1000))
        worker.resume()

    def join(self):
        self.workers.append(self.case.worker(self.cluster))

    def kill_node(self):
        self.cluster.wait_in_sync("t")
        node = self.rng.choice(self.cluster.running)
        node.kill()
        time.sleep(self.rng.uniform(0, 2))
        node.start(wait=False)

    def pause_node(self):
        node = self.rng.choice(self.cluster.running)
        node.pause()
        time.sleep(self.rng.uniform(0, 5))
        node.resume()


KINDS = [name for name in vars(Faults) if not name.startswith("_")]


class Chaos(ClusterCase):
    def new_worker(self, cluster):
        return Worker(cluster, "g", ["t"], session_ms=SESSION_MS)

    def worker(self, cluster):
        worker = self.new_worker(cluster)
        self.workers.append(worker)
        self.addCleanup(worker.crash)
        return worker

    def produce(self, cluster):
        """Numbers, until it is told to stop."""
        while not self.stopping.wait(0.05):
            lines = b"".join(b"%d\n" % i for i in range(self.produced, self.produced + 100))
            try:
                self.cli(
                    cluster.servers,
                    "produce",
                    "--topic",
                    "t",
                    "--partition",
                    self.produced // 100 % PARTITIONS,
                    data=lines,
                )
            except AssertionError as error:
                self.errors.append(error)
                return
            self.produced += 100

    def work(self, worker, accepted):
        """Run a worker of the queue. `accepted` gets (partition, number) of each confirmed record."""
        try:
            with worker:
                while not self.stopping.wait(0.02):
                    accepted += [
                        (delivery.partition, int(delivery.value)) for delivery in worker.acknowledge(worker.poll())
                    ]
        except Exception as error:  # pylint: disable=broad-except
            self.errors.append(error)

    def wait_progress(self, members, accepted):
        """Wait until both groups have processed new records of each partition, with each of their clients."""
        first = self.produced

        def stalled():
            seen = [
                [(partition, int(value)) for _, partition, _, value in list(member.seen)]
                for member in members
                if member.rows
            ]
            names = []
            for group, clients in ("group", seen), ("queue", accepted):
                moving = [{partition for partition, number in list(records) if number >= first} for records in clients]
                names += [f"client {index} of the {group}" for index, partitions in enumerate(moving) if not partitions]
                names += [
                    f"partition {partition} of the {group}" for partition in set(range(PARTITIONS)).difference(*moving)
                ]
            return names

        harness.until(lambda: f"progress of {stalled()}", lambda: self.errors or not stalled())

    def one_seed(self, seed):
        self.seed, rng = seed, random.Random(seed)
        kinds = rng.choices(KINDS, k=STEPS)
        print(f"seed {seed}: {', '.join(kinds)}", file=sys.stderr, flush=True)
        self.workers, self.errors, self.produced, self.stopping = [], [], 0, threading.Event()
        cluster = self.cluster(patient=False).start()
        cluster.wait_formed()
        self.assertIsNotNone(
            cluster.ask("topic", "create", "--name", "t", "--partitions", PARTITIONS, "--replication", 3)
        )
        cluster.wait_in_sync("t")
        faults = Faults(self, cluster, rng)
        queue = [kafka_queue.Worker(cluster.kafka, "q", ["t"]) for _ in range(QUEUE_WORKERS)]
        accepted = [[] for _ in queue]

        threads = [threading.Thread(target=self.produce, args=(cluster,))]
        threads += [threading.Thread(target=self.work, args=args) for args in zip(queue, accepted)]
        for thread in threads:
            thread.start()

        try:
            for kind in kinds:
                getattr(faults, kind)()
                time.sleep(rng.choice([0, 0.2, 1]))
            cluster.wait_in_sync("t")
            wait_settled(faults.workers, PARTITIONS)
            self.wait_progress(faults.workers, accepted)
        finally:
            self.stopping.set()
            for thread in threads:
                thread.join()
        self.check(cluster)

    def check(self, cluster):
        self.assertEqual(self.errors, [])

        def values():
            return [int(value) for worker in self.workers for *_, value in list(worker.seen)]

        expected = set(range(self.produced))
        try:
            harness.until("everything is processed", lambda: set(values()) == expected)
        except AssertionError:
            missing = sorted(expected - set(values()))
            self.fail(f"{len(missing)} of {len(expected)} records were not processed: {missing[:10]}")
        self.assertEqual(wrong(self.workers), [])
        print(
            f"{self.produced} records, {len(values()) - self.produced} processed again after a failure",
            file=sys.stderr,
            flush=True,
        )

    def test_seeds(self):
        for seed in range(FIRST, FIRST + SEEDS):
            self.one_seed(seed)
            self.doCleanups()
            self.setUp()


class KafkaChaos(Chaos):
    def new_worker(self, cluster):
        return kafka_member.Worker(cluster, "g", ["t"], SESSION_MS, "range" if self.seed % 2 else "cooperative-sticky")

    def produce(self, cluster):
        producer = kafka_load.idempotent_producer(cluster)
        while not self.stopping.wait(0.05):
            for i in range(self.produced, self.produced + 20):
                producer.produce(
                    "t",
                    b"%d" % i,
                    partition=i % PARTITIONS,
                    on_delivery=lambda error, _: error and self.errors.append(error),
                )
            self.produced += 20
            producer.poll(0)
        producer.flush()


def load_tests(loader, *_):
    return loader.loadTestsFromTestCase({"grpc": Chaos, "kafka": KafkaChaos}[CLIENTS])


if __name__ == "__main__":
    harness.main()
