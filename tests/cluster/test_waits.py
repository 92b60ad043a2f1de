#!/usr/bin/env tests/python
"""What waits for one node or one member names it."""

import harness
import kafka_wire
from cluster_load import LoadCase
from kafka_transactions import settled
from record_batch import Record


class Waits(LoadCase):
    def findings(self, server, name):
        report = self.cli(server, "doctor", options=["--json"], status=None).json
        return [finding for finding in report["findings"] if finding["name"] == name]

    def test_a_slow_follower(self):
        cluster = self.cluster(proxied=True).start()
        load = self.load(cluster, rate=100)
        self.cli(cluster.servers, "node", "drain", 3)
        cluster.network.delays[3] = 0.3

        series = 'streamit_replication_follower_slow{follower="3"}'
        for leader in (cluster[1], cluster[2]):
            leader.wait_log("follower_slow", follower=3)
            self.assertEqual(leader.metric(series), 1)
            self.assertNotIn("follower_slow", leader.get("/ready")[1])
        self.assertEqual([finding["node"] for finding in self.findings(cluster[1], "follower_slow")], [3])

        # The remedy.
        self.assertEqual(cluster[3].stop(), 0)
        for leader in (cluster[1], cluster[2]):
            leader.wait_metric(series, 0)
        self.assertEqual(self.findings(cluster[1], "follower_slow"), [])
        self.assertEqual(load.finish(), [])

    def test_errors_name_the_follower(self):
        sets = ["broker.session_timeout_ms=60s", "broker.slow_request_ms=500", "broker.opening_wait_max_ms=200"]
        cluster = self.cluster(sets=sets).start()
        cluster.wait_formed()
        self.cli(cluster.servers, "topic", "create", "t", "--partitions", 1, "--replication", 3)
        cluster.wait_in_sync("t")
        self.cli(cluster.servers, "produce", "t", data=b"a\nb\n")
        leader = cluster.leader("t", 0)
        follower = min({1, 2, 3} - {leader.id, cluster.ask("cluster", "describe")["controller"]})
        named = rf"\(waiting for .*node {follower}"
        cluster[follower].pause()

        records = kafka_wire.batch([Record(b"c")])
        data = [{"name": "t", "partition_data": [{"index": 0, "records": records}]}]
        with kafka_wire.Connection(leader.kafka) as wire:
            response = wire.call("Produce", 8, transactional_id=None, acks=-1, timeout_ms=2000, topic_data=data)
        self.assertRegex(response["responses"][0]["partition_responses"][0]["error_message"], named)
        self.assertRegex(leader.wait_log("slow_request", status="TIMED_OUT")["error"], named)

        def deletion_error():
            return self.cli(
                leader, "topic", "delete-records", "t", "--before", 1, options=["--timeout-ms", "5000"], status=1
            ).err

        self.assertRegex(deletion_error(), named)

        self.cli(leader, "topic", "alter", "t", "--config", "min.insync.replicas=3")
        cluster[follower].kill()
        leader.wait_log("isr_shrunk", topic="t")
        self.assertIn(f"(waiting for node {follower} to be in sync)", deletion_error())

    def test_an_incomplete_handover_names_the_controller(self):
        cluster = self.cluster(sets=["broker.session_timeout_ms=60s", "node.drain_timeout_ms=2s"]).start()
        cluster.wait_formed()
        controller = cluster.ask("cluster", "describe")["controller"]
        stopping, other = (cluster[i] for i in {1, 2, 3} - {controller})
        other.pause()
        cluster[controller].pause()

        stopping.stop()
        self.assertRegex(stopping.wait_log("handover_incomplete")["waited_for"], f"node {controller}|most voters")
        other.kill()
        cluster[controller].kill()

    def test_a_rebalance_names_the_member(self):
        node = self.node().start()
        join = {
            "group_id": "g",
            "session_timeout_ms": 300000,
            "rebalance_timeout_ms": 300000,
            "protocol_type": "other",
            "protocols": [{"name": "any", "metadata": b""}],
        }

        with kafka_wire.Connection(node.kafka, "busy") as busy, kafka_wire.Connection(node.kafka) as other:
            settled(busy, "JoinGroup", 3, **join)
            other.send("JoinGroup", 3, **join)
            found = harness.until("doctor reports it", lambda: self.findings(node, "rebalance_waits"))

            named = r'group g cannot finish its rebalance: client "busy" at .* has not rejoined'
            self.assertRegex(found[0]["what"], named)
            self.assertRegex(self.cli(node, "group", "describe", "g").out, named)


if __name__ == "__main__":
    harness.main()
