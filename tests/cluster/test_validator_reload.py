#!/usr/bin/env tests/python
"""A validator is added to three running nodes, and then replaced again and again, while producers send good and bad
records."""

import itertools
import os
import shutil
import threading
from concurrent.futures import ThreadPoolExecutor

import cluster
import grpc_client
import harness
import kafka_wire
from kafka_wire import Error

ROUNDS, IN_FLIGHT = 5, 30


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
                    wire.send(
                        "Produce", 9, acks=-1, timeout_ms=60000, topic_data=[{"name": "t", "partition_data": rows}]
                    )
                for value in values:
                    row = wire.receive()["responses"][0]["partition_responses"][0]
                    self.assertEqual(row["error_code"], Error.INVALID_RECORD if value == b"bad" else Error.NONE, row)
                acknowledged += [value for value in values if value != b"bad"]

    def test_no_record_is_lost_or_unchecked(self):
        nodes = self.cluster()
        for node in self.nodes:
            node.shipped, node.config = node.config, harness.with_plugins(self.folder, "", node.config)
        nodes.start().wait_formed()
        for node in self.nodes:
            self.install(node, 0)
        self.cli(
            nodes.servers, "topic", "create", "t", "--partitions", 3, "--replication", 3, "--config", "validator=rules"
        )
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
                    harness.until(
                        "the load continues", lambda p=p, count=count: len(acknowledged[p]) > count or loads[p].done()
                    )
            finally:
                stop.set()
        for p, leader in enumerate(leaders):
            loads[p].result()
            with grpc_client.Client(leader) as client:
                self.assertEqual([record.value for record in client.read("t", p)], acknowledged[p])
            self.assertEqual(leader.events("plugin_not_stopped"), [])


class Setting(cluster.ClusterCase):
    def test_it_succeeds_only_when_every_leader_applies_it(self):
        nodes = self.cluster(patient=False, proxied=True)
        for node in self.nodes:
            node.config = harness.with_plugins(self.folder, 'rules: { file = "validator_json.so"; };', node.config)
        nodes.start().wait_voters()

        def call(node, api, version, **request):
            with kafka_wire.Connection(node.kafka) as wire:
                return wire.call(api, version, **request)

        def create():
            topic = {
                "name": "t",
                "num_partitions": -1,
                "replication_factor": -1,
                "assignments": [{"partition_index": 0, "broker_ids": [3]}],
            }
            return call(nodes[1], "CreateTopics", 4, topics=[topic], timeout_ms=60000)["topics"][0]["error_code"] in (
                Error.NONE,
                Error.TOPIC_ALREADY_EXISTS,
            )

        def alter():
            resource = {
                "resource_type": 2,
                "resource_name": "t",
                "configs": [{"name": "validator", "config_operation": 0, "value": "rules"}],
            }
            return call(nodes[1], "IncrementalAlterConfigs", 1, resources=[resource])["responses"][0]

        def produce():
            topic = {"name": "t", "partition_data": [{"index": 0, "records": kafka_wire.batch([b"bad"])}]}
            return call(nodes[3], "Produce", 9, acks=-1, timeout_ms=60000, topic_data=[topic])["responses"][0][
                "partition_responses"
            ][0]["error_code"]

        def is_fenced():
            state = nodes.ask("cluster", "describe", server=nodes[1].server, timeout_ms=2000)
            return state and any(node["id"] == 3 and node["state"] != "up" for node in state["nodes"])

        def names_the_leader():
            response = alter()
            self.assertNotEqual(response["error_code"], Error.NONE)
            return "node 3 has not confirmed" in (response["error_message"] or "")

        def is_refused():
            code = produce()
            self.assertNotEqual(code, Error.NONE)
            return code == Error.INVALID_RECORD

        harness.until("the topic exists", create)
        harness.until("node 3 leads", lambda: produce() == Error.NONE)

        # The only replica of a partition serves it without the cluster.
        nodes.cut(3)
        harness.until("node 3 is fenced", is_fenced)
        harness.until("the change fails", names_the_leader)

        nodes.heal()
        harness.until("the change succeeds", lambda: alter()["error_code"] == Error.NONE)
        harness.until("the record is refused", is_refused)


if __name__ == "__main__":
    harness.main()
