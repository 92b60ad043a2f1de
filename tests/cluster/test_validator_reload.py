#!/usr/bin/python3
"""A validator is added to three running nodes, and then replaced again and again, while producers send good and bad records."""

import itertools
import os
import shutil
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))

import cluster  # noqa: E402
import grpc_client  # noqa: E402
import harness  # noqa: E402
import kafka_wire  # noqa: E402

ROUNDS, IN_FLIGHT, INVALID_RECORD = 5, 30, 87


class Reload(cluster.ClusterCase):
    def install(self, node, version):
        file = self.path(f"rules_{node.id}_{version}.so")
        shutil.copy(os.path.join(harness.BUILD, "lib", "streamit", "validator_json.so"), file)
        harness.with_plugins(self.folder, f'rules: {{ file = "{file}"; }};', node.shipped)
        self.assertRegex(self.cli(node, "reload").out, r"\nrules +" + ("replaced" if version else "added"))

    def produce(self, leader, partition, acknowledged, stop):
        """Every third record is bad. No other error may occur, not even a retriable one."""
        numbers = itertools.count()
        with kafka_wire.Connection(leader.kafka) as wire:
            while not stop.is_set():
                values = [b"%d" % number if number % 3 else b"bad" for number in itertools.islice(numbers, IN_FLIGHT)]
                for value in values:
                    rows = [{"index": partition, "records": kafka_wire.batch([value])}]
                    wire.send("Produce", 9, acks=-1, timeout_ms=60000, topic_data=[{"name": "t", "partition_data": rows}])
                for value in values:
                    row = wire.receive()["responses"][0]["partition_responses"][0]
                    self.assertEqual(row["error_code"], INVALID_RECORD if value == b"bad" else 0, row)
                acknowledged += [value for value in values if value != b"bad"]

    def test_no_record_is_lost_or_unchecked(self):
        nodes = self.cluster()
        for node in self.nodes:
            node.shipped, node.config = node.config, harness.with_plugins(self.folder, "", node.config)
        nodes.start().wait_formed()
        for node in self.nodes:
            self.install(node, 0)
        self.cli(nodes.servers, "create-topic", "t", "--partitions", 3, "--replication", 3, "--config", "validator=rules")
        for partition in range(3):
            self.cli(nodes.servers, "produce", "t", "--partition", partition, data=b"0")
        leaders = [nodes[row["leader"]] for row in nodes.wait_in_sync("t")]
        self.assertEqual(len(set(leaders)), 3)
        acknowledged, stop = [[b"0"] for _ in leaders], threading.Event()
        with ThreadPoolExecutor(3) as pool:
            loads = [pool.submit(self.produce, leader, p, acknowledged[p], stop) for p, leader in enumerate(leaders)]
            try:
                for version, p in itertools.product(range(1, ROUNDS + 1), range(3)):
                    self.install(leaders[p], version)
                    count = len(acknowledged[p])
                    harness.until("the load continues", lambda p=p, count=count: len(acknowledged[p]) > count or loads[p].done())
            finally:
                stop.set()
        for p, leader in enumerate(leaders):
            loads[p].result()
            with grpc_client.Client(leader) as client:
                self.assertEqual([record.value for record in client.read("t", p)], acknowledged[p])
            self.assertEqual(leader.events("plugin_not_stopped"), [])


if __name__ == "__main__":
    harness.main()
