#!/usr/bin/env tests/python
"""Conditional appends with gRPC, libstreamit and Kafka's protocol (decisions/transactions.md#conditional-appends)."""

import os
import subprocess

import cluster
import confluent_kafka
import grpc_client
import harness
import kafka_wire
from grpc_client import grpc, pb
from kafka_wire import Error
from record_batch import Record

HEADER = "streamit-expected-offset"


def append(client, **fields):
    request = pb.ProduceRequest(partitions=[{"topic": "t", "records": [{"value": b"v"}], **fields}])
    return client.api.Produce(request, timeout=harness.WAIT_S).partitions[0]


class Conditional(cluster.ClusterCase):
    def start(self):
        node = self.node(sets=[harness.fixed_port()]).start()
        self.cli(node, "topic", "create", "t", "--config", "append.mode=conditional")
        return node

    def test_any_node_forwards_the_condition(self):
        nodes = self.cluster().start()
        nodes.wait_formed()
        self.cli(nodes.servers, "topic", "create", "t", "--replication", 3, "--config", "append.mode=conditional")
        for offset, node in enumerate(nodes.running):
            harness.until(
                "the node knows the topic",
                lambda node=node: nodes.ask("topic", "describe", "--name", "t", server=node.server),
            )
            with grpc_client.Client(node) as client:
                row = append(client, expected_offset=offset)
                self.assertEqual((row.error.code, row.base_offset, row.HasField("log_end")), (pb.OK, offset, False))
                row = append(client, expected_offset=0)
                self.assertEqual(
                    (row.error.code, row.error.retriable, row.base_offset, row.log_end),
                    (pb.PRECONDITION, False, -1, offset + 1),
                )
                row = append(client, records=[{"headers": [{"key": HEADER, "value": b"7"}]}, {}])
                self.assertEqual((row.error.code, row.refused_record), (pb.INVALID_ARGUMENT, 1))
                with self.assertRaisesRegex(grpc.RpcError, "must name its partition"):
                    append(client, expected_offset=0, by_key=True)

    def test_a_kafka_response_names_the_record(self):
        batch = kafka_wire.batch([Record(b"v", headers=[(HEADER.encode(), offset)]) for offset in (b"0", b"2")])
        with kafka_wire.Connection(self.start().kafka) as wire:
            response = wire.call(
                "Produce",
                9,
                acks=-1,
                timeout_ms=60000,
                topic_data=[{"name": "t", "partition_data": [{"index": 0, "records": batch}]}],
            )
        row = response["responses"][0]["partition_responses"][0]
        self.assertEqual(
            (row["error_code"], [error["batch_index"] for error in row["record_errors"]]), (Error.INVALID_RECORD, [1])
        )
        self.assertIn("expected offset 2 does not follow", row["record_errors"][0]["batch_index_error_message"])

    def test_librdkafka_continues_after_a_conflict(self):
        producer, results = (
            confluent_kafka.Producer({"bootstrap.servers": self.start().kafka, "enable.idempotence": True}),
            [],
        )
        for offset in 0, 0, 1:
            producer.produce(
                "t",
                b"v",
                partition=0,
                headers={HEADER: str(offset)},
                on_delivery=lambda error, message: results.append(error.code() if error else message.offset()),
            )
            producer.flush(harness.WAIT_S)
        self.assertEqual(results, [0, Error.INVALID_RECORD, 1])

    def test_appenders_compete_through_a_crash(self):
        node, count = self.start(), 300
        writers = [
            harness.spawn(
                [os.path.join(harness.BUILD, "tests", "appender_driver"), node.server, "t", name, count],
                stdout=subprocess.PIPE,
            )
            for name in "abc"
        ]
        won = [writer.stdout.readline() for writer in writers]
        node.kill()
        node.start()
        for writer in writers:
            with writer:
                won += writer.stdout.readlines()
            self.assertEqual(writer.returncode, 0)
        stored = self.cli(node, "consume", "t", "--from", "beginning", "--until-end", "--format", "%o %v").out_bytes
        self.assertEqual((len(won), sorted(won)), (3 * count, sorted(stored.splitlines(keepends=True))))


if __name__ == "__main__":
    harness.main()
