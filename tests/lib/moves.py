"""For tests that move the topic `t` between storage instances: a second instance on disk, and a load that checks every
record."""

import glob
import os
import threading

import grpc_client
import harness
import record_batch
from grpc_client import pb

RATE = "replica.alter.log.dirs.io.max.bytes.per.second"
BATCH = 10  # records


def value_of(offset):
    return str(offset).encode().ljust(200)


def add_disk(node, present=True):
    """Give the node a configuration file of its own, with or without a second instance of storage_mmap: disk2."""
    group = ' disk2: { file = "storage_mmap.so"; };'
    text, node.config = harness.read(node.config).decode(), f"{node.log_file}.cfg"
    with open(node.config, "w", encoding="utf-8") as file:
        file.write(text.replace(group, "").replace("plugins: {", "plugins: {" + group * present, 1))
    return node


def copies(node, topic="t"):
    """The instances in the node's data folder that have a partition of the topic."""
    return {
        os.path.basename(os.path.dirname(path))
        for path in glob.glob(os.path.join(node.data_dir, "*", f"{topic}-[0-9]"))
    }


class Stream:
    """An idempotent producer of t-0, and a reader. Each record has its offset as value. Both continue after a restart
    of the node."""

    def __init__(self, node):
        self.node = node
        with grpc_client.Client(node) as client:
            self.producer = client.api.InitProducer(pb.InitProducerRequest()).producer_id
        self.acked = self.read = 0
        self.errors, self.threads, self.stopping = [], [], threading.Event()

    def batch(self, first):
        return record_batch.encode(
            [value_of(i) for i in range(first, first + BATCH)],
            producer_id=self.producer,
            producer_epoch=0,
            base_sequence=first,
        )

    def send(self, client):
        """A batch without an answer is sent again by the next call."""
        row = client.produce("t", 0, self.batch(self.acked))
        assert (
            row.error.code in (pb.OK, pb.IDEMPOTENT_REPLAY) and row.base_offset == self.acked
        ), f"at {self.acked}: {row}"
        self.acked += BATCH

    def receive(self, client):
        row = client.fetch("t", 0, self.read, max_wait_ms=50)
        assert not row.HasField("error"), row
        for record in (
            record
            for batch in record_batch.decode_all(row.batches)
            for record in batch.records
            if record.offset >= self.read
        ):
            assert (record.offset, record.value) == (self.read, value_of(self.read)), record
            self.read += 1

    def _repeat(self, work):
        try:
            with grpc_client.Client(self.node) as client:
                while not self.stopping.is_set():
                    work(client)
        except grpc_client.grpc.RpcError as error:
            if error.code() != grpc_client.grpc.StatusCode.UNAVAILABLE:  # else the node has died
                self.errors.append(error)
        except AssertionError as error:
            self.errors.append(error)

    def start(self):
        self.stopping.clear()
        self.threads = [
            threading.Thread(target=self._repeat, args=(work,), daemon=True) for work in (self.send, self.receive)
        ]
        for thread in self.threads:
            thread.start()
        self.wait()

    def wait(self):
        """Until more records are acknowledged and read."""
        goal = self.acked + 2 * BATCH
        harness.until(lambda: f"{goal} records are read: {self.errors}", lambda: min(self.acked, self.read) >= goal)

    def stop(self):
        self.stopping.set()
        for thread in self.threads:
            thread.join(harness.WAIT_S)
        assert not self.errors, self.errors

    def check(self, start=0):
        """The topic has each record from `start` on exactly once, and recognises a retry of the last batch."""
        with grpc_client.Client(self.node) as client:
            retry = client.produce("t", 0, self.batch(self.acked - BATCH))
            assert (retry.error.code, retry.base_offset) == (pb.IDEMPOTENT_REPLAY, self.acked - BATCH), retry
            self.send(client)
            assert client.list_offset("t", 0, -2).offset == start
            found = [(record.offset, record.value) for record in client.read("t", 0, start)]
        assert found == [
            (i, value_of(i)) for i in range(start, self.acked)
        ], f"{len(found)} records from {start} to {self.acked}"


class MoveCase(harness.TestCase):
    """`server` is the node, or the addresses of a cluster."""

    server = None

    def ask(self, *args):
        return self.cli(self.server, *args, options=["--json"]).json

    def create(self, *settings):
        self.ask("topic", "create", "t", *(f"--config={each}" for each in settings))

    def move(self, storage, *options, topic="t"):
        self.ask("topic", "alter", topic, f"--config=storage={storage}", *options)

    def rate(self, value):
        """1 lets a move copy one batch; "" removes the limit."""
        self.ask("topic", "alter", "--defaults", f"--config={RATE}={value}")

    def replicas(self, topic="t"):
        return [
            replica for row in self.ask("topic", "describe", topic)["partitions"] for replica in row["replica_storage"]
        ]

    def wait_moved(self, storage, nodes=None, topic="t"):
        """Until the replicas of these nodes (default: all) are in the storage, and no other copy is left."""
        nodes = nodes or list(self.nodes)
        ids = {getattr(node, "id", 1) for node in nodes}
        harness.until(
            lambda: f"{topic} is in {storage}: {self.replicas(topic)}",
            lambda: all(
                (replica["storage"], replica["bytes_to_move"]) == (storage, 0)
                for replica in self.replicas(topic)
                if replica["node"] in ids
            ),
        )
        for node in nodes:
            harness.until(
                lambda node=node: f"one copy is left: {copies(node, topic)}",
                lambda node=node: copies(node, topic) <= {storage},
            )

    def begin_slowly(self, node, storage):
        """Begin a move that stops after its first batch."""
        before = node.metric("streamit_replica_moved_bytes_total")
        self.rate(1)
        self.move(storage)
        harness.until("a batch is copied", lambda: node.metric("streamit_replica_moved_bytes_total") > before)
