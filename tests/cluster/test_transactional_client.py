#!/usr/bin/env tests/python
"""libstreamit copies records in transactions, while each of three nodes is killed with a transaction open."""

import harness
from client_driver import Driver
from cluster import ClusterCase

HOUR_MS = 3600000


class Failover(ClusterCase):
    def test_no_transaction_is_lost_or_aborted(self):
        """Every node is once the coordinator of the id, of the group, or the leader of a partition."""
        cluster = self.cluster().start()
        cluster.wait_voters()
        self.cli(cluster.servers, "topic", "create", "--name", "t", "--partitions", 3, "--replication", 3)
        a = Driver(cluster.servers)
        self.addCleanup(a.kill)
        a.ok("producer", acks=0, id="a", timeout_ms=HOUR_MS, delivery_timeout_ms=HOUR_MS)
        a.ok("topic", "t")
        a.ok("begin")
        a.ok("consumer", timeout_ms=HOUR_MS)
        a.ok("subscribe", "t", start=1, commit_interval_ms=0, session_timeout_ms=300000)
        a.poll_until(lambda d: len(d.of("assigned")) == 3, "the partitions")
        expected = []

        def send(prefix):
            for partition in range(3):
                a.ok("send", 1, partition, prefix)
            return [prefix + "0"]

        for node in list(cluster.nodes.values()):
            for topic in ("t", "__transaction_state", "__consumer_offsets"):
                cluster.wait_in_sync(topic)
            send("aborted")
            a.ok("flush", HOUR_MS)
            a.ok("abort")
            a.ok("begin")
            expected += send(f"before{node.id}-")
            a.ok("offsets")
            a.ok("flush", HOUR_MS)
            a.ok("transactions", "t")
            self.assertEqual(a.of("transaction")[-1][:2], ["a", "open"])
            node.kill()
            expected += send(f"after{node.id}-")
            a.ok("decide")
            a.ok("begin")
            a.poll_until(lambda d: len(d.values()) >= 3 * len(expected), "the records")
            a.ok("offsets")
            a.ok("decide")
            a.ok("begin")
            a.ok("committed", "t", 0)
            self.assertGreater(int(a.of("position")[-1][0]), int([r for r in a.of("record") if r[1] == "0"][-1][2]))
            node.start()
        self.assertEqual([a.values(partition) for partition in range(3)], [expected] * 3)
        a.end()


if __name__ == "__main__":
    harness.main()
