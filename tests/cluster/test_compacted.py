#!/usr/bin/env tests/python
"""Replicas of a compacted topic: each compacts its own copy, and none brings a deleted key back."""

import time

import grpc_client
import harness
import record_batch
from cluster import ClusterCase

SETTINGS = ["cleanup.policy=compact", "segment.bytes=16384", "min.cleanable.dirty.ratio=0.01", "delete.retention.ms=1"]
KEYS = [b"key-%d" % i for i in range(50)]
GONE = set(KEYS[:40])


class Compacted(ClusterCase):
    def begin(self):
        cluster = self.cluster(sets=["broker.compaction_interval_ms=50"]).start()
        cluster.wait_formed()
        words = [word for setting in SETTINGS for word in ("--config", setting)]
        self.assertIsNotNone(
            cluster.ask("topic", "create", "--name", "t", "--partitions", 1, "--replication", 3, *words)
        )
        cluster.wait_in_sync("t")
        return cluster

    def write(self, cluster, pairs):
        """Each pair in a batch of its own."""
        left, now = list(pairs), int(time.time() * 1000)

        def written():
            with grpc_client.Client(cluster.leader("t", 0)) as client:
                while left:
                    batch = record_batch.encode([record_batch.Record(key=left[0][0], value=left[0][1], timestamp=now)])
                    if client.produce("t", 0, batch, acks=grpc_client.pb.ACKS_QUORUM).HasField("error"):
                        return False
                    del left[0]
            return True

        harness.until("the batches are written", written)

    def fill(self, cluster):
        """New segments, so that the older ones are closed and can be compacted."""
        self.write(cluster, [(b"other", b"x" * 5000)] * 10)

    @staticmethod
    def stored(node):
        """What a replica has on its disk, as far as it is complete."""
        while True:  # until no segment is replaced meanwhile
            try:
                files = [(path, harness.read(path)) for path in node.segments("t", 0)]
                if [path for path, _ in files] == node.segments("t", 0):
                    break
            except OSError:
                pass
        out = []
        for _, data in files:
            pos = 0
            while (
                pos + 12 <= len(data)
                and pos + 12 + int.from_bytes(data[pos + 8 : pos + 12], "big") <= len(data)
                and data[pos + 16]
            ):
                batch = record_batch.decode_one(data, pos, sparse=True)
                out += batch.records
                pos += batch.length
        return out

    def tombstones(self, node):
        return len([r for r in self.stored(node) if r.value is None])

    def keys(self, cluster):
        with grpc_client.Client(cluster.leader("t", 0)) as client:
            state = {r.key: r.value for r in client.read("t", 0, sparse=True)}
        return {key for key, value in state.items() if value is not None}

    def test_a_replica_that_was_away(self):
        """It has keys that were deleted meanwhile. The others keep the tombstones until it has seen them and was
        compacted. Its log ends where they have nothing left."""
        cluster = self.begin()
        self.write(cluster, [(key, b"x" * 300) for key in KEYS[:20]])
        away = next(node for node in cluster.running if node is not cluster.leader("t", 0))
        harness.until("it has 20 keys", lambda: len(self.stored(away)) == 20)
        away.kill()
        self.write(cluster, [(key, b"x" * 300) for key in KEYS[20:]])
        self.write(cluster, [(key, None) for key in GONE])
        self.fill(cluster)
        leader = cluster.leader("t", 0)
        harness.until(
            "the leader has removed the records of the deleted keys",
            lambda: not [r for r in self.stored(leader) if r.key in GONE and r.value],
        )
        for _ in range(3):  # delete.retention.ms is over for each of these compactions
            runs = leader.metric("streamit_compaction_seconds_count")
            harness.until(
                "another compaction",
                lambda runs=runs: self.fill(cluster) or leader.metric("streamit_compaction_seconds_count") > runs,
            )
        self.assertEqual(self.tombstones(leader), len(GONE))
        away.start()
        cluster.wait_in_sync("t")

        def clean():
            self.fill(cluster)
            return all(self.tombstones(node) == 0 for node in cluster.running)

        harness.until("all replicas have removed the tombstones", clean)
        for node in cluster.running:
            self.assertEqual({r.key for r in self.stored(node)} & GONE, set())
        for _ in range(2):  # whoever leads
            cluster.leader("t", 0).restart()
            self.assertEqual(self.keys(cluster), {*KEYS, b"other"} - GONE)
            cluster.wait_in_sync("t")

    def test_a_replica_from_a_backup(self):
        """It has keys whose tombstones are gone everywhere, so it copies the log again. It does not after a restart."""
        cluster = self.begin()
        self.write(cluster, [(key, b"x" * 300) for key in KEYS])
        node = next(node for node in cluster.running if node is not cluster.leader("t", 0))
        node.stop()
        node.back_up()
        node.start()
        self.write(cluster, [(key, None) for key in GONE])
        harness.until(
            "all replicas have removed the keys",
            lambda: self.fill(cluster)
            or not any(r.key in GONE for other in cluster.running for r in self.stored(other)),
        )
        node.kill()
        node.restore()
        self.visible(node.start(), "a replica from a backup is older than removed tombstones")
        for _ in range(2):
            cluster.wait_in_sync("t")
            self.assertEqual({r.key for r in self.stored(node)}, {*KEYS, b"other"} - GONE)
            node.restart()
        self.assertEqual(len(node.events("stale_log_renewed")), 1)

    def test_a_new_disk(self):
        """A replica is copied from others that compact meanwhile."""
        cluster = self.begin()
        self.write(cluster, [(key, b"x" * 300) for key in KEYS] * 20)
        node = next(node for node in cluster.running if node is not cluster.leader("t", 0))
        node.kill()
        self.write(cluster, [(key, None) for key in GONE])
        self.fill(cluster)
        node.wipe()
        node.start()
        cluster.wait_in_sync("t")
        self.fill(cluster)
        harness.until(
            "it has compacted its copy", lambda: not [r for r in self.stored(node) if r.key in GONE and r.value]
        )
        for other in cluster.running:
            if other is not node:
                other.stop()
                break
        self.assertEqual(self.keys(cluster), {*KEYS, b"other"} - GONE)


if __name__ == "__main__":
    harness.main()
