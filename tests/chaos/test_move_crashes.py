#!/usr/bin/env tests/python
"""A topic moves between two storage instances under load. At each step the node is killed, loses power, or has an I/O
error. Afterwards each acknowledged record is there once, the move ends, and one copy is left."""

import random
import subprocess
import sys

import fault_points
import grpc_client
import harness
import moves
from machine import Machine

START = 25  # the log starts in the middle of a batch
# A move writes its note three times, and syncs its copy at least twice: the last time with the log held.
ALSO = [f"metadata.snapshot.{step}_rename:kill@{time}" for step in ("before", "after") for time in (1, 2, 3)]
ALSO += [
    "move.after_sync:kill@2",
    "move.after_append:kill@2",
    "partition.create.after_mkdir:kill",
    "reset.before_start:kill",
    "remove.after_rename:kill",
]


class Crashes(moves.MoveCase):
    def setUp(self):
        super().setUp()
        self.server = moves.add_disk(self.node(sets=["broker.reopen_min_ms=20"]))
        self.server.id, self.machine, self.storage = 1, None, "storage_mmap"

    def prepare(self, policy):
        self.start()
        self.create(f"flush.policy={policy}", "segment.bytes=16k")
        self.stream = moves.Stream(self.server)
        with grpc_client.Client(self.server) as client:
            for _ in range(20):
                self.stream.send(client)
        self.ask("topic", "delete-records", "t", f"--before={START}")
        self.stream.read = START

    def start(self, fault=None):
        self.server.daemon = harness.FAULT_DAEMON if fault else harness.DAEMON
        self.server.prefix = (self.machine.layer.prefix() if self.machine else ["env"]) + (
            [f"STREAMIT_FAULT={fault}"] if fault else []
        )
        if self.machine:
            self.machine.starts()
        self.server.start()

    def begin(self, fault):
        """Begin the next move, on a node with this fault and with load."""
        self.assertEqual(self.server.stop(), 0)
        self.start(fault)
        self.stream.start()
        self.storage = "disk2" if self.storage == "storage_mmap" else "storage_mmap"
        self.cli(
            self.server,
            "topic",
            "alter",
            "t",
            f"--config=storage={self.storage}",
            status=None,
            options=["--timeout-ms=300"],
        )

    def check(self):
        self.wait_moved(self.storage)
        self.stream.check(START)
        self.assertEqual(self.server.events("partition_offline"), [])

    def crash_at_each_step(self, after=lambda: None):
        points = sorted(
            {
                point
                for listed in fault_points.points(harness.FAULT_BUILD).values()
                for point in listed
                if point.startswith("move.")
            }
        )
        self.assertIn("move.after_switch", points)
        for fault in [f"{point}:kill" for point in points] + ALSO:
            print(fault, file=sys.stderr)
            self.begin(fault)
            harness.until(f"the node dies at {fault}", lambda: self.server.process.poll() is not None)
            self.server.kill()
            self.stream.stop()
            after()
            self.start()
            self.check()

    def test_kill(self):
        self.prepare("onroll")
        self.crash_at_each_step()

    def test_power_failure(self):
        rng = random.Random(harness.seed())
        self.machine = Machine(self.server, self.folder)
        self.addCleanup(self.machine.close)
        self.prepare("commit")
        self.crash_at_each_step(lambda: self.machine.lose_power(rng))

    def test_appends_go_on_while_the_new_storage_hangs_in_the_last_step(self):
        self.prepare("onroll")
        self.assertEqual(self.server.stop(), 0)
        self.start("move.after_sync:sleep=5000@2")  # without load, the second sync is that of the last step
        self.storage = "disk2"
        self.move(self.storage)
        self.assertIn("too slow for the last step", self.server.wait_log("move_blocked")["message"])
        with grpc_client.Client(self.server) as client:
            self.stream.send(client)
        self.check()

    def test_a_move_that_fails_is_repeated_and_clients_notice_nothing(self):
        self.prepare("onroll")
        for fault, event in (
            ("move.after_append:EIO", "move_blocked"),
            ("move.after_switch:EIO", "move_undecided"),
            ("remove.before_rename:EIO", "move_blocked"),
        ):
            since = len(self.server.logs())
            self.begin(fault)
            self.server.wait_log(event, since)
            self.wait_moved(self.storage)
            self.stream.wait()
            self.stream.stop()
            self.check()

    def test_small_appends_use_the_journal_which_shows_in_a_dump(self):
        self.server.start()
        self.create("flush.policy=commit")
        stream = moves.Stream(self.server)
        with grpc_client.Client(self.server) as client:
            for _ in range(5):
                stream.send(client)
        self.assertLess(self.server.metric('streamit_storage_syncs_total{storage="storage_mmap"}'), 5)
        self.server.kill()
        dumped = subprocess.run(
            [harness.CLI, "dump", self.server.data_dir], stdout=subprocess.PIPE, stderr=subprocess.STDOUT, check=True
        )
        self.assertIn(b"../journal", dumped.stdout)


if __name__ == "__main__":
    harness.main()
