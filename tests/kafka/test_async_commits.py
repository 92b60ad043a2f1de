#!/usr/bin/env tests/python
"""Commits that a consumer sends without waiting share syncs, and each has the result that it would have alone."""

import threading
import time

from offsets_case import OffsetsCase, harness, kafka_wire

from kafka_wire import Error

VERSION = 9


def commit_frame(wire, offset, partition=0, topic="t", group="g", member="", epoch=-1, metadata=None):
    row = {"partition_index": partition, "committed_offset": offset, "committed_metadata": metadata}
    return wire.frame(
        "OffsetCommit",
        VERSION,
        group_id=group,
        member_id=member,
        generation_id_or_member_epoch=epoch,
        topics=[{"name": topic, "partitions": [row]}],
    )


def fetch_frame(wire):
    return wire.frame("OffsetFetch", 7, group_id="g", topics=[{"name": "t", "partition_indexes": [0]}])


def first_row(response):
    return response["topics"][0]["partitions"][0]


class AsyncCommits(OffsetsCase):
    def begin(self, *sets, broker=b""):
        self.start(*sets, broker=broker, t=2)
        self.assertEqual(self.commit(("t", 0, 0)), [Error.NONE])

    def send_all(self, frames):
        """Send the frames at once, and return the first row of each response."""
        sender = threading.Thread(target=self.wire.socket.sendall, args=[b"".join(frames)])
        sender.start()
        rows = [first_row(self.wire.receive()) for _ in frames]
        sender.join()
        return rows

    def syncs(self):
        return self.host.metric("streamit_storage_sync_seconds_count")

    def test_they_share_syncs_and_the_last_one_counts(self):
        self.begin()
        before = self.syncs()
        rows = self.send_all([commit_frame(self.wire, offset) for offset in range(2000, 0, -1)])

        self.assertEqual({row["error_code"] for row in rows}, {Error.NONE})
        self.assertLess(self.syncs() - before, 200)
        self.assertEqual(self.offsets(), {("t", 0): 1})
        self.restart()
        self.assertEqual(self.offsets(), {("t", 0): 1})

    def test_each_has_its_own_result(self):
        self.begin()
        cases = [
            ({}, Error.NONE),
            ({"partition": 2}, Error.UNKNOWN_TOPIC_OR_PARTITION),
            ({"partition": 1}, Error.NONE),
            ({"metadata": "x" * 4097}, Error.OFFSET_METADATA_TOO_LARGE),
            ({"member": "gone", "epoch": 1}, Error.UNKNOWN_MEMBER_ID),
            ({"member": "gone", "epoch": 1}, Error.UNKNOWN_MEMBER_ID),
            ({"group": "other"}, Error.NONE),
            ({"topic": "missing"}, Error.UNKNOWN_TOPIC_OR_PARTITION),
        ] * 20
        rows = self.send_all([commit_frame(self.wire, offset, **fields) for offset, (fields, _) in enumerate(cases)])

        self.assertEqual(
            [(row["partition_index"], row["error_code"]) for row in rows],
            [(fields.get("partition", 0), code) for fields, code in cases],
        )
        self.assertEqual(self.offsets(), {("t", 0): 152, ("t", 1): 154})
        self.assertEqual(self.offsets(group="other"), {("t", 0): 158})

    def test_no_other_request_overtakes_them_or_is_overtaken(self):
        self.begin()
        frames = [
            fetch_frame(self.wire) if offset % 10 == 0 else commit_frame(self.wire, offset) for offset in range(1, 201)
        ]
        self.assertEqual([row["committed_offset"] for row in self.send_all(frames)[9::10]], list(range(9, 200, 10)))

    def test_large_ones_are_not_refused_for_their_sum(self):
        self.begin("plugins.transport_kafka.requests_per_connection_max=4096")
        rows = self.send_all([commit_frame(self.wire, offset, metadata="x" * 4096) for offset in range(10000)])

        self.assertEqual({row["error_code"] for row in rows}, {Error.NONE})
        self.assertEqual(self.offsets(), {("t", 0): 9999})

    def test_each_counts_for_the_quota_and_a_refused_one_keeps_its_place(self):
        self.begin(broker=b'quotas: ( { client_id = "limited"; requests_per_s = 100; } );')
        self.wire.client_id = "limited"
        began = time.monotonic()
        rows = self.send_all([commit_frame(self.wire, offset) for offset in range(300)])

        self.assertGreater(time.monotonic() - began, 1.5)  # the first second's requests need no wait
        self.assertEqual({row["error_code"] for row in rows}, {Error.NONE})
        self.assertEqual(self.offsets(), {("t", 0): 299})

    def test_a_close_ends_those_that_wait(self):
        self.begin("broker.quota_window_ms=10")
        self.cli_admin("quota", "set", "--for-client-id", "slow", "producer_byte_rate=1")
        for client_id in ("slow", "fast") * 5:
            with kafka_wire.Connection(self.host.kafka, client_id) as wire:
                wire.socket.sendall(b"".join(commit_frame(wire, offset) for offset in range(300)))
                if client_id == "fast":
                    wire.receive()

        self.host.wait_metric("streamit_kafka_requests_in_flight", 0)
        self.assertEqual(self.host.events("produce_dropped"), [])
        self.assertEqual(self.host.stop(), 0)


if __name__ == "__main__":
    harness.main()
