#!/usr/bin/env tests/python
"""An option or a setting that is accepted has an effect, or says that it has none."""

import cluster
import harness
import kafka_wire
from grpc_client import Client, grpc, pb
from kafka_errors import Error

FOR_CLUSTERS = {
    "broker.controller_only": "true",
    "broker.follower_reads": "false",
    "broker.leader_rebalance_interval_ms": "5m",
    "broker.repair_after_ms": "1h",
    "broker.replica_compare_interval_ms": "1h",
}


def ignored(node):
    return {line["option"] for line in node.events("option_ignored")}


class Ignored(cluster.ClusterCase):
    def start(self, options):
        return self.node(sets=[f"{key}={value}" for key, value in options.items()]).start()

    def test_options_of_a_cluster_on_a_standalone_node(self):
        self.assertEqual(ignored(self.start(FOR_CLUSTERS)), set(FOR_CLUSTERS))

    def test_options_of_a_cluster_in_a_cluster(self):
        sets = [f"{key}={value}" for key, value in FOR_CLUSTERS.items()]
        self.assertEqual(ignored(self.cluster(sets, brokers=1)[1].start()), set())

    def test_a_path_that_only_a_shell_could_expand(self):
        for option in "node.data_dir", "node.audit_log", "plugins.transport_grpc.tls_key":
            result = self.daemon("--config", harness.CONFIG, "--check", f"--set={option}=~/x")
            self.assertEqual(result.status, 2, result)
            self.assertIn(f"{option}: only a shell expands ~", result.err)
        self.assertEqual(self.daemon("--config", harness.CONFIG, "--check", "--set=node.data_dir=./~/x").status, 0)

    def test_options_that_others_override(self):
        options = {
            "broker.group_session_timeout_ms": 999,
            "broker.reopen_min_ms": 60001,
            "plugins.transport_kafka.tls_certificate": "node.pem",
            "plugins.transport_grpc.tls_client_certificate": "accept",
        }
        self.assertEqual(ignored(self.start(options)), set(options))

    def test_a_session_timeout_above_the_longest(self):
        options = {"broker.group_session_timeout_ms": 1800001, "broker.group_session_timeout_min_ms": 1800001}
        self.assertEqual(ignored(self.start(options)), set(options))

    def test_options_that_just_apply(self):
        options = {
            "broker.group_session_timeout_ms": 1800000,
            "broker.group_session_timeout_min_ms": 1800000,
            "broker.reopen_min_ms": 60000,
        }
        self.assertEqual(ignored(self.start(options)), set())

    def test_the_command_that_sets_a_topic_setting_warns(self):
        node = self.start({})

        def warned(*args):
            return [line.split()[1] for line in self.cli(node, "topic", *args).err.splitlines()]

        self.assertEqual(
            warned("create", "t", "--config=preallocate=true", "--config=retention.ms=1h"), ["preallocate"]
        )
        self.assertEqual(warned("alter", "t", "--config=flush.interval.ms=50"), ["flush.interval.ms"])
        self.assertEqual(warned("alter", "t", "--config=flush.interval.ms=60", "--config=flush.policy=interval"), [])
        self.assertEqual(warned("alter", "t", "--config=remote.upload.ms=1m"), ["remote.upload.ms"])
        self.assertEqual(warned("alter", "--defaults", "--config=compression.type=zstd"), ["compression.type"])

        # Somebody may rely on these to erase records.
        self.assertEqual(warned("create", "c", "--config=cleanup.policy=compact", "--config=retention.ms=-1"), [])
        self.assertEqual(warned("alter", "c", "--config=retention.ms=1d"), ["retention.ms"])
        self.assertEqual(warned("alter", "c", "--config=local.retention.ms=1h"), ["local.retention.ms"])
        self.assertEqual(warned("alter", "c", "--config=max.compaction.lag.ms=1d"), [])
        self.assertEqual(warned("alter", "t", "--config=max.compaction.lag.ms=1d"), ["max.compaction.lag.ms"])
        self.assertEqual(warned("alter", "c", "--config=cleanup.policy=compact,delete", "--config=retention.ms=2d"), [])

        # A default is meant for the topics that can use it.
        self.assertEqual(warned("alter", "--defaults", "--config=flush.interval.ms=50"), [])


class Effects(cluster.ClusterCase):
    """Options whose effect no other test sees."""

    def test_the_size_of_a_kafka_fetch(self):
        node = self.node(sets=["plugins.transport_kafka.fetch_response_bytes_max=2500"]).start()
        with Client(node) as client, kafka_wire.Connection(node.kafka) as wire:
            client.create("t")
            for _ in range(3):
                client.produce("t", 0, [bytes(1000)])

            topics = [{"topic": "t", "partitions": [{"partition": 0, "partition_max_bytes": 10000}]}]
            row = wire.call("Fetch", 11, max_bytes=10000, topics=topics)["responses"][0]["partitions"][0]
        self.assertEqual(len(kafka_wire.batches_of(row["records"])), 2)

    def test_the_longest_transaction_timeout(self):
        node = self.node(sets=["broker.transaction_timeout_max_ms=5s"]).start()
        with kafka_wire.Connection(node.kafka) as wire:

            def init(ms):
                return wire.call("InitProducerId", 1, transactional_id="a", transaction_timeout_ms=ms)["error_code"]

            harness.until("the coordinator accepts 5 s", lambda: init(5000) == Error.NONE)
            self.assertEqual(init(5001), Error.INVALID_TRANSACTION_TIMEOUT)

    def test_limits_of_a_cluster_node(self):
        sets = ["plugins.metadata_raft.snapshot_log_bytes=4k", "plugins.transport_grpc.forwarded_bytes_max=77M"]
        nodes = self.cluster(sets, brokers=1)
        nodes.start().wait_formed()
        node = nodes[1]
        self.assertEqual(node.metric('streamit_resource_limit{resource="forwarded_bytes"}'), 77 << 20)

        # These commands have over 4 KiB, and are far fewer than snapshot_log_entries.
        before = node.metric("streamit_metadata_snapshots_total")
        with Client(node) as client:
            for i in range(20):
                client.create(f"{i:0240}")
        harness.until("a snapshot is stored", lambda: node.metric("streamit_metadata_snapshots_total") > before)

    def test_an_idle_grpc_connection_is_closed(self):
        node = self.node(sets=["plugins.transport_grpc.connection_idle_ms=200"]).start()
        states = []
        with Client(node) as client:
            client.channel.subscribe(states.append)

            def was_closed():
                if grpc.ChannelConnectivity.READY not in states:
                    client.api.ListTopics(pb.ListTopicsRequest())
                    return False
                return states[-1] == grpc.ChannelConnectivity.IDLE

            harness.until("the node has closed the connection", was_closed)


if __name__ == "__main__":
    harness.main()
