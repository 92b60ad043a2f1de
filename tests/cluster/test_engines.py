#!/usr/bin/env tests/python
"""A topic does not get onto a storage engine that cannot keep its settings."""

import os
from pathlib import Path

import harness
import kafka_wire
from cluster import ClusterCase
from kafka_wire import Error

PLAIN = os.path.join(harness.BUILD, "tests", "plugins", "template_storage.so")  # it cannot compact
UNSYNCED = os.path.join(harness.BUILD, "tests", "plugins", "storage_unsynced.so")
COMPACT = "--config", "cleanup.policy=compact"


class Engines(ClusterCase):
    def start(self, more=""):
        Path(self.path("node.cfg")).write_text(
            f"""broker: {{ storage = "plain"; compaction_interval_ms = 20; }};
            plugins: {{ plain: {{ file = "{PLAIN}"; }}; {more}
                metadata_local: {{}}; replication_none: {{}}; coordinator_sticky: {{}};
                transport_grpc: {{ port = 0; }}; transport_kafka: {{ port = 0; }}; }};"""
        )
        node = self.node(config=self.path("node.cfg"), ports=False).start()
        self.cli(node, "topic", "create", "t")
        self.cli(node, "consume", "t", "--group", "g", "--until-end")
        return node

    def refused(self, node, *words, reason="cannot compact"):
        self.assertIn(reason, self.cli(node, *words, status=1).err)

    def test_each_change_of_settings_is_refused(self):
        node = self.start("storage_memory: {};")
        self.refused(node, "topic", "create", "table", *COMPACT)
        self.refused(node, "topic", "alter", "t", "--config", "cleanup.policy=compact,delete")
        self.refused(node, "topic", "alter", "--defaults", *COMPACT)
        self.cli(node, "topic", "create", "table", *COMPACT, "--config", "storage=storage_memory")
        self.refused(node, "topic", "alter", "table", "--config", "storage=plain", "--allow-data-loss")
        self.assertIn("storage_memory", self.cli(node, "topic", "describe", "__consumer_offsets", "--json").out)

        with kafka_wire.Connection(node.kafka) as wire:
            topic = {"name": "k", "num_partitions": 1, "replication_factor": 1}
            topic["configs"] = [{"name": "cleanup.policy", "value": "compact"}]
            (row,) = wire.call("CreateTopics", 5, topics=[topic], timeout_ms=30000)["topics"]
        self.assertEqual(row["error_code"], Error.INVALID_CONFIG)
        self.assertIn("storage plain cannot compact", row["error_message"])

    def test_groups_work_with_a_warning_if_no_engine_compacts(self):
        node = self.start()
        warning = "storage plain cannot compact the topic __consumer_offsets"
        node.wait_log("compaction_unsupported")
        harness.until("the warning", lambda: warning in self.cli(node, "doctor", "--json", status=None).out)
        self.cli(node, "topic", "alter", "--defaults", "--config", "retention.ms=100000")

    def test_an_engine_that_never_syncs_compacts(self):
        node = self.start(f'unsynced: {{ file = "{UNSYNCED}"; }};')
        self.cli(
            node,
            "topic",
            "create",
            "table",
            *COMPACT,
            "--config",
            "storage=unsynced",
            "--config",
            "max.compaction.lag.ms=50",
        )
        self.cli(node, "produce", "table", "--key-separator", ":", data=b"k:old\nk:new\n")

        read = "consume", "table", "--from", "beginning", "--until-end"
        harness.until("the compaction", lambda: self.cli(node, *read).out == "new\n")

    def test_a_node_has_another_engine_under_the_same_name(self):
        cluster = self.cluster()
        cluster.start()
        cluster.wait_formed()
        node, memory = cluster[1], ("--config", "storage=storage_memory")
        self.cli(node, "topic", "create", "table", "--partitions", 4, "--replication", 3, *memory, *COMPACT)
        self.cli(node, "topic", "create", "t", "--partitions", 4, "--replication", 3, *memory)
        cluster.add(4, sets=[f"plugins.storage_memory.file={PLAIN}"])
        cluster.start(4)
        cluster.wait_formed()

        move = "topic", "reassign", "table", "--replicas", "1,2,4"
        harness.until("the report of node 4", lambda: self.cli(node, *move, "--dry-run", status=None).status == 1)
        self.refused(node, *move)
        self.refused(node, "topic", "reassign", "table", "--replication", 4)
        self.refused(node, "topic", "create", "other", *memory, *COMPACT, reason="of node 4 cannot compact")
        self.refused(node, "topic", "alter", "t", *COMPACT)
        self.refused(node, "topic", "alter", "table", "--partitions", 5)
        self.cli(node, "topic", "alter", "table", "--config", "segment.ms=100000")

        with kafka_wire.Connection(node.kafka) as wire:
            topic = {"name": "table", "partitions": [{"partition_index": 0, "replicas": [1, 2, 4]}]}
            (row,) = wire.call("AlterPartitionReassignments", 0, topics=[topic], timeout_ms=30000)["responses"]
        self.assertIn("cannot compact", row["partitions"][0]["error_message"])

        self.cli(node, "topic", "reassign", "--balance")
        harness.until("a move to node 4", lambda: any(4 in p["replicas"] for p in cluster.partitions("t")))
        self.assertFalse(any(4 in p["replicas"] for p in cluster.partitions("table")))


if __name__ == "__main__":
    harness.main()
