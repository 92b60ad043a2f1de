#!/usr/bin/env tests/python
"""What the broker answers to idempotent producers that send batches again: each batch is stored once."""

import random

import grpc_client
import harness
import record_batch
from grpc_client import pb

LAST = 5  # batches that the broker remembers of a producer


class Producer:
    """Batches of one producer to one partition of topic `t`, with the offsets that the broker gave."""

    def __init__(self, client, partition):
        self.id = client.api.InitProducer(pb.InitProducerRequest()).producer_id
        self.partition, self.sequence, self.sent = partition, 0, []

    def send(self, client, count):
        records = [b"%d %d" % (self.id, self.sequence + i) for i in range(count)]
        batch = record_batch.encode(records, producer_id=self.id, producer_epoch=0, base_sequence=self.sequence)
        row = client.produce("t", self.partition, batch)
        assert not row.HasField("error"), row
        self.sequence += count
        self.sent.append((batch, row.base_offset, records))

    def again(self, client, test):
        for batch, offset, _ in self.sent[-LAST:]:
            row = client.produce("t", self.partition, batch)
            test.assertEqual((pb.ErrorCode.Name(row.error.code), row.base_offset), ("IDEMPOTENT_REPLAY", offset))


class Retries(harness.TestCase):
    def test_errors(self):
        with grpc_client.Client(self.node().start()) as client:
            client.create("t")

            def code(**fields):
                row = client.produce("t", 0, record_batch.encode([b"x"], **fields))
                return pb.ErrorCode.Name(row.error.code)

            self.assertEqual(code(producer_id=5, producer_epoch=1, base_sequence=0), "OK")
            self.assertEqual(code(producer_id=5, producer_epoch=1, base_sequence=0), "IDEMPOTENT_REPLAY")
            self.assertEqual(code(producer_id=5, producer_epoch=1, base_sequence=2), "OUT_OF_ORDER_SEQUENCE")
            self.assertEqual(code(producer_id=5, producer_epoch=0, base_sequence=1), "FENCED")
            self.assertEqual(code(producer_id=6, producer_epoch=0, base_sequence=1), "UNKNOWN_PRODUCER")
            self.assertEqual(client.end("t", 0), 1)

    def test_every_batch_again_after_a_kill(self):
        """Producers write, the node is killed or stopped, and every producer sends its last batches again."""
        rng, partitions = random.Random(harness.seed()), 3
        node = self.node().start()
        with grpc_client.Client(node) as client:
            client.create("t", partitions=partitions, config={"segment.bytes": "16384"})
            producers = [Producer(client, i % partitions) for i in range(12)]
        for round_ in range(8):
            with grpc_client.Client(node) as client:
                for _ in range(100):
                    rng.choice(producers).send(client, rng.randint(1, 20))
            if round_ % 2 == 0:
                node.kill()
                node.start()
            else:
                node.restart()
            with grpc_client.Client(node) as client:
                for producer in producers:
                    producer.again(client, self)
        with grpc_client.Client(node) as client:
            for partition in range(partitions):
                sent = sorted(
                    (offset, records) for p in producers if p.partition == partition for _, offset, records in p.sent
                )
                expected = [record for _, records in sent for record in records]
                self.assertEqual([record.value for record in client.read("t", partition)], expected)


if __name__ == "__main__":
    harness.main()
