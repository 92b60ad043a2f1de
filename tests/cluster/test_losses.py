#!/usr/bin/env tests/python
"""A dry run counts on all leaders and coordinators, lists what has not answered, and keeps to the caller's rights."""

import grpc_client
import harness
from cluster import ClusterCase
from grpc_client import pb
from secured_node import SecuredNodeCase, rule

COMPACT = [{"key": "cleanup.policy", "value": "compact"}]


def summary(response):
    return [(pb.LossKind.Name(row.kind).removeprefix("LOSS_KIND_"), row.reader, row.count) for row in response.losses]


class Cluster(ClusterCase):
    def test_several_leaders(self):
        nodes = self.cluster(sets=["broker.offsets_partitions=3"])
        nodes.start().wait_formed()
        self.cli(nodes.servers, "topic", "create", "t", "--partitions", 3, "--replication", 1)
        for partition in range(3):
            self.cli(
                nodes.servers, "produce", "t", "--partition", partition, "--key-separator", ":", data=b"k:1\nk:2\n"
            )
        groups = [f"streamit.forwarder.{name}" for name in "abc"]
        for group in groups:
            self.cli(nodes.servers, "group", "reset", group, "--topic", "t", "--to", 1)
        self.assertEqual(len({row["leader"] for row in nodes.partitions("t")}), 3)

        def preview(node, **fields):
            with grpc_client.Client(node) as client:
                return client.api.PreviewChange(pb.PreviewChangeRequest(topic="t", **fields), timeout=harness.WAIT_S)

        deletion = preview(nodes[1], change=pb.CHANGE_KIND_DELETE_TOPIC)
        self.assertEqual(summary(deletion), [("RECORDS", "", 6), *(("BACKLOG", group, 3) for group in groups)])
        self.assertFalse(deletion.is_confirmed)
        again = {"change": pb.CHANGE_KIND_DELETE_TOPIC, "confirmed": deletion.receipt}
        self.assertTrue(preview(nodes[2], **again).is_confirmed, "any node compares a receipt")

        compaction = preview(nodes[3], change=pb.CHANGE_KIND_ALTER_TOPIC, config=COMPACT)
        self.assertEqual((summary(compaction)[0], compaction.losses[0].exact), (("OLDER_VALUES", "", 3), True))

        nodes[3].kill()
        partial = preview(nodes[1], **again)
        self.assertEqual(summary(partial)[:2], [("RECORDS", "", 4), ("UNCOUNTED", "", 1)])
        self.assertFalse(partial.is_confirmed)


class Rights(SecuredNodeCase):
    def test_names_and_counts_need_describe(self):
        _, admin, eve = self.populated()
        admin.call("AddAcls", acls=[rule("User:eve", "delete", kind, "own") for kind in ("topic", "group")])
        self.with_groups(admin)
        topics = "own", "secret"
        admin.call("Produce", partitions=[{"topic": topic, "records": [{"value": b"x"}]} for topic in topics])
        admin.call("CommitOffsets", group="streamit.forwarder.secret", partitions=[{"topic": "own", "offset": 0}])

        of_topic = eve.call("PreviewChange", change=pb.CHANGE_KIND_DELETE_TOPIC, topic="own")
        self.assertEqual(summary(of_topic), [("RECORDS", "", 1), ("BACKLOG", "", -1)])
        of_group = eve.call("PreviewChange", change=pb.CHANGE_KIND_DELETE_GROUP, group="own")
        self.assertEqual(summary(of_group), [("BACKLOG", "own", 1), ("RECORDS", "", -1)])
        self.assertNotIn("secret", f"{of_topic}{of_group}")

        for change in pb.ChangeKind.values()[1:]:
            code = eve.code("PreviewChange", change=change, topic="secret", group="own", config=COMPACT)
            self.assertEqual(code, "PERMISSION_DENIED", change)
        for wrong in {"change": 9}, {"change": 3, "timestamp_ms": -3}, {"change": 3, "partition": -1}:
            self.assertEqual(admin.code("PreviewChange", topic="own", **wrong), "INVALID_ARGUMENT", wrong)


if __name__ == "__main__":
    harness.main()
