#!/usr/bin/env tests/python
"""What a consumer group loses, and what the application and the operator are told: committed offsets that a log does
not have any more, and the rows of docs/reference/OPERATIONS.md."""

import grpc_client
import harness
import record_batch
from client_driver import Driver
from cluster import ClusterCase
from grpc_client import pb
from group_member import SESSION_MS, Caller, Member


class Lost(harness.TestCase):
    def test_a_member_is_removed(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "--name", "t", "--partitions", 2)
        members = [Member(node, "g", ["t"], session_ms=session_ms) for session_ms in (1000, SESSION_MS)]
        for member in members:
            self.addCleanup(member.crash)
            member.wait_assigned(1)
        members[0].hang()
        members[1].wait_assigned(2)
        self.visible(node, "a member of a consumer group does not poll")

    def test_retention_is_faster_than_a_group(self):
        node = self.node(sets=["broker.retention_check_interval_ms=100"]).start()
        with grpc_client.Client(node) as client:
            client.create("t", 1, config={"segment.bytes": "16384", "retention.bytes": "16384"})
            call = Caller(node)
            self.addCleanup(call.close)
            request = pb.CommitOffsetsRequest(group="g")
            request.partitions.add(topic="t", offset=0)
            self.assertFalse(call("CommitOffsets", request).partitions[0].HasField("error"))
            for _ in range(100):
                client.produce("t", 0, [b"x" * 2000])
        self.visible(node, "retention has deleted records that a consumer group had not read")


class Tombstones(ClusterCase):
    def test_compaction_is_faster_than_a_group(self):
        nodes = self.cluster(sets=["broker.compaction_interval_ms=100"])
        nodes.start().wait_formed()
        settings = "cleanup.policy=compact", "delete.retention.ms=1s", "max.compaction.lag.ms=100"
        self.cli(nodes.servers, "topic", "create", "t", "--replication", 1, *(f"--config={one}" for one in settings))
        produce = "produce", "t", "--key-separator", ":", "--null-value", "null"
        self.cli(nodes.servers, *produce, data=b"a:1\nb:1\n")
        for group in "g", "h", "i":  # they have different coordinators
            self.cli(nodes.servers, "group", "reset", group, "--topic", "t", "--to", "end")
        self.cli(nodes.servers, *produce, data=b"a:null\nb:2\n")

        def missed():
            return sum(node.metric("streamit_group_records_skipped_total", 0) for node in nodes.running)

        harness.until("each group is reported", lambda: missed() == 3)
        findings = self.cli(nodes.servers, "doctor", "--json", status=None).json["findings"]
        self.assertIn("tombstones_missed", [finding["name"] for finding in findings])

        # The leader has stored what it has removed.
        for node in list(nodes.running):
            node.restart()
        harness.until("each group is reported again", lambda: missed() >= 3)


class Offsets(harness.TestCase):
    """The group has committed offset 30 of 40. Then the log changes while it has no member, and one comes back."""

    def setUp(self):
        super().setUp()
        self.server = self.node(sets=[harness.fixed_port()]).start()
        with grpc_client.Client(self.server) as client:
            client.create("t", config={"flush.policy": "onroll"})  # the journal would restore what is cut
        self.produce(0, 40)

    def produce(self, first, end):
        with grpc_client.Client(self.server) as client:
            for i in range(first, end, 10):
                self.assertFalse(client.produce("t", 0, [b"%d" % k for k in range(i, i + 10)]).HasField("error"))

    def commit(self, offset, **more):
        call = Caller(self.server)
        self.addCleanup(call.close)
        request = pb.CommitOffsetsRequest(group="g")
        request.partitions.add(topic="t", offset=offset, **more)
        self.assertFalse(call("CommitOffsets", request).partitions[0].HasField("error"))

    def delete(self, before):
        with grpc_client.Client(self.server) as client:
            request = pb.DeleteRecordsRequest()
            request.partitions.add(topic="t", before_offset=before)
            self.assertFalse(client.api.DeleteRecords(request).partitions[0].HasField("error"))

    def cut(self, end):
        """Lose the last records, as a power failure or an unclean election does."""
        self.server.kill()
        record_batch.cut_segment(self.server.segments("t", 0)[-1], end)
        self.server.start()

    def come_back(self, count):
        """@return the first of `count` values that a member reads, and which losses it was told of"""
        driver = Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("subscribe", "t", commit_interval_ms=100)
        driver.poll_until(lambda d: len(d.values()) >= count, f"{count} records")
        self.assertEqual(len(driver.values()), count)
        self.assertEqual(driver("poll", 500), "WOULD_BLOCK")
        driver.end()
        return driver.values()[0], [line[3:] for line in driver.lines if line[0] == "lost"]

    def test_records_were_deleted(self):
        self.commit(30)
        self.delete(35)
        self.assertEqual(self.come_back(5), ("35", [["30", "35", "skipped"]]))

    def test_everything_was_deleted(self):
        self.commit(30)
        self.delete(40)
        self.produce(40, 50)
        self.assertEqual(self.come_back(10), ("40", [["30", "40", "skipped"]]))

    def test_the_log_was_truncated(self):
        """The epoch of the last record tells where the group has to go on, though the log has grown beyond its offset
        again."""
        self.commit(30, last_epoch=0)
        self.cut(20)
        self.produce(100, 130)
        self.assertEqual(self.come_back(30), ("100", [["20", "30"]]))

    def test_the_log_was_truncated_and_the_commit_has_no_epoch(self):
        """The coordinator knows the epoch in which it was made."""
        self.commit(30)
        self.cut(20)
        driver = Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("subscribe", "t", commit_interval_ms=100)
        call = Caller(self.server)
        self.addCleanup(call.close)
        request = pb.FetchOffsetsRequest(group="g")
        request.partitions.add(topic="t")
        driver.poll_until(lambda d: call("FetchOffsets", request).partitions[0].offset == 20, "the offset is corrected")
        self.produce(100, 110)
        driver.poll_until(lambda d: len(d.values()) == 10, "10 records")
        self.assertEqual([line[3:] for line in driver.lines if line[0] == "lost"], [["20", "30"]])
        driver.end()

    def test_where_an_operator_has_set_it(self):
        """The owner finds out the epoch of offsets that come from no consumer."""
        self.cli(self.server, "group", "reset", "--group", "g", "--topic", "t", "--to", 30)
        self.cut(20)
        self.produce(100, 130)
        self.assertEqual(self.come_back(30), ("100", [["20", "30"]]))

    def test_another_topic_has_its_name(self):
        self.commit(30)
        self.cli(self.server, "topic", "delete", "--name", "t")
        with grpc_client.Client(self.server) as client:
            client.create("t")
        self.produce(100, 140)
        self.assertEqual(self.come_back(40), ("100", []))


if __name__ == "__main__":
    harness.main()
