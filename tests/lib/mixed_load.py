"""Transactions in a tiered topic that moves between two storage instances, while the nodes reload. It runs beside a
Load.

    cluster = test.cluster(sets=mixed_load.SETS)
    mixed_load.configure(cluster)          before the nodes start
    mixed = MixedLoad(load, rng).start()
    ...                                    whatever happens to the cluster
    wrong = mixed.finish()                 stops, reads everything again, and checks the history
"""

import itertools
import os
import threading

import harness
import moves
from client_driver import Driver
from cluster_load import ENDLESS
from history import TransactionHistory

TOPIC = "mixed"
TOPICS = (TOPIC, "__transaction_state")
SETS = ["broker.remote_delete_delay_ms=2000"]
SETTINGS = ("remote.storage.enable=true", "segment.bytes=16k", "local.retention.bytes=1")
STORAGES = ("disk2", "storage_mmap")
RECORDS, SIZE = 4, 500  # of a transaction in each partition
OPTION = " gather_us = 1;"  # only a new listener can use it


def configure(cluster):
    """Give all nodes an object store, and each a second storage instance and a configuration file of its own."""
    for node in cluster.nodes.values():
        node.config = harness.with_store(cluster.folder, node.config)
        moves.add_disk(node)


def change_listener(node):
    """Make the next reload replace the Kafka listener. The node may be starting, so the file changes in one step."""
    text, group = harness.read(node.config).decode(), "transport_kafka: {"
    with open(f"{node.config}.new", "w", encoding="utf-8") as file:
        file.write(text.replace(OPTION, "") if OPTION in text else text.replace(group, group + OPTION))
    os.rename(f"{node.config}.new", node.config)


class MixedLoad:
    def __init__(self, load, rng, *settings):
        self.load, self.cluster, self.rng = load, load.cluster, rng
        self.settings = [f"--config={each}" for each in (*SETTINGS, *settings)]
        self.history, self.errors = TransactionHistory(), []
        self.stopping = threading.Event()
        self.clients = []
        self.producer = self.reader = None
        self.threads = [
            threading.Thread(target=self._guard, args=(run,), daemon=True) for run in (self._produce, self._operate)
        ]

    def start(self):
        assert self.cluster.ask(
            "topic", "create", TOPIC, "--partitions", self.load.partitions, "--replication", 3, *self.settings
        )
        self.cluster.wait_in_sync(TOPIC)
        self.reader = self._reader()
        self._commit_one()
        for thread in self.threads:
            thread.start()
        return self

    def _guard(self, run):
        try:
            run()
        except Exception as error:  # pylint: disable=broad-except
            self.errors.append(f"{run.__name__}: {error!r}")

    # ---- transactions

    def _call(self, command):
        """Repeat a command while that is its remedy.
        @return "ok", "abort" or "close", and whether a failed attempt may have had its effect"""
        indefinite = False
        while True:
            self.producer.start(command)
            answer = self.producer.answer()
            assert answer != ["EOF"], "the producer has ended"
            remedy = "ok" if answer[0] == "ok" else answer[1]
            indefinite |= "indefinite" in remedy
            if not remedy.startswith("retry"):
                return remedy.rstrip(":").partition(",")[0], indefinite

    def _transact(self, commits):
        """Run one transaction, as an application does. @return its outcome; None if it could not begin"""
        if self.producer is None:
            self.producer = Driver(self.cluster.servers)
            self.clients.append(self.producer)
            self.producer.ok("producer", acks=0, id=TOPIC, delivery_timeout_ms=harness.WAIT_S * 500)
            self.producer.ok("topic", TOPIC)
        outcome, (remedy, _) = None, self._call("begin")
        if remedy == "ok":
            prefixes = {
                partition: f"{len(self.history.transactions)}.{partition}:" for partition in range(self.load.partitions)
            }
            sent = all(
                self.producer("send", RECORDS, partition, prefix, SIZE) == "ok"
                for partition, prefix in prefixes.items()
            )
            sent = sent and self.producer("flush", harness.WAIT_S * 500) == "ok"  # an abort drops what is not sent yet
            self.stopping.wait(self.rng.uniform(0, 0.4))  # most faults meet an open transaction
            remedy, indefinite = self._call("decide") if commits and sent else ("abort", False)
            outcome = "committed" if remedy == "ok" else "unknown" if indefinite or remedy == "close" else "aborted"
            self.history.transactions.append(
                (outcome, [(p, f"{prefix}{i}") for p, prefix in prefixes.items() for i in range(RECORDS)])
            )
        if remedy == "abort":
            remedy, _ = self._call("abort")
        if remedy != "ok":
            self.producer.kill()
            self.producer = None
        return outcome

    def _commit_one(self):
        harness.until("a transaction is committed", lambda: self._transact(True) == "committed")

    def _produce(self):
        while not self.stopping.is_set():
            self._transact(len(self.history.transactions) % 3 != 1)

    def _reader(self):
        reader = self.load.reader_of(TOPIC)
        self.clients.append(reader)
        reader.start("drain", harness.WAIT_S * 2000, ENDLESS)
        return reader

    def _read_to_end(self, reader):
        """partition -> [(offset, value)], when the reader has the last transaction."""

        def records():
            return [
                (int(partition), int(offset), value.rstrip("\0"))
                for _, partition, offset, value in list(reader.of("record"))
            ]

        last = set(self.history.transactions[-1][1])
        harness.until(
            lambda: f"a reader has {last}, after {records()[-3:]}: {getattr(reader, 'answers', self.load.errors)}",
            lambda: last <= {(partition, value) for partition, _, value in records()},
        )
        reader.kill()
        return {
            wanted: [(offset, value) for partition, offset, value in records() if partition == wanted]
            for wanted in range(self.load.partitions)
        }

    # ---- moves and reloads

    def _move(self, storage, timeout_ms):
        return self.cluster.ask("topic", "alter", TOPIC, f"--config=storage={storage}", timeout_ms=timeout_ms)

    def _reload(self, node, timeout_ms):
        change_listener(node)
        return self.cluster.ask("reload", server=node.server, timeout_ms=timeout_ms)

    def _operate(self):
        """A fault may make each command fail."""
        for turn in itertools.count():
            self._move(STORAGES[turn % 2], 2000)
            if running := self.cluster.running:
                self._reload(running[turn % len(running)], 2000)
            if self.stopping.wait(self.rng.uniform(1, 5)):
                return

    # ---- the end

    def _count(self, event, **fields):
        return sum(len(node.events(event, **fields)) for node in self.cluster.nodes.values())

    def _wait_moved(self, storage):
        def replicas():
            return {
                (each["storage"], each["bytes_to_move"])
                for row in self.cluster.partitions(TOPIC)
                for each in row["replica_storage"]
            }

        harness.until(f"{TOPIC} is told to move", lambda: self._move(storage, 60000))
        harness.until(lambda: f"{TOPIC} is in {storage}: {replicas()}", lambda: replicas() == {(storage, 0)})

    def finish(self):
        """The cluster must be able to serve: the topic can still move, upload and commit.
        @return what is wrong, as sentences"""
        harness.until(
            lambda: f"the local logs of {TOPIC} are trimmed: {self.cluster.partitions(TOPIC)}",
            lambda: self.errors or all(row["local_start"] > 0 for row in self.cluster.partitions(TOPIC)),
        )
        self.stopping.set()
        for thread in self.threads:
            harness.until("the transactions and commands end", lambda thread=thread: not thread.is_alive())
        if self.errors:
            return self.errors
        self.cluster.wait_in_sync(TOPIC)
        self._wait_moved(STORAGES[0])
        if not self._count("plugin_replaced"):
            harness.until(
                "a node reloads",
                lambda: self._reload(self.cluster.running[0], 60000) and self._count("plugin_replaced"),
            )
        self._commit_one()
        harness.until(f"{TOPIC} is uploaded", lambda: self.cluster.ask("topic", "upload", TOPIC))
        wrong = self.history.check(
            {"the reader": self._read_to_end(self.reader), "a later reader": self._read_to_end(self._reader())}
        )
        if self.cluster.ask("topic", "verify-remote", TOPIC, "--records") is None or self._count("remote_damage"):
            wrong.append("the object store has lost objects")
        self.close()
        return wrong

    def summary(self):
        outcomes = ", ".join(
            f"{self.history.count(outcome)} {outcome}" for outcome in ("committed", "aborted", "unknown")
        )
        return f"transactions: {outcomes}; {self._count('replica_moved')} replicas moved; {self._count('reloaded')} reloads"

    def close(self):
        self.stopping.set()
        if self.threads[1].is_alive():  # its command must not outlive the folder of the test
            self.threads[1].join(harness.WAIT_S)
        while self.clients:
            self.clients.pop().kill()
