#!/usr/bin/env tests/python
"""The faults of `file_systems.py` have an effect. Otherwise the tests that use them would pass without proving
anything."""

import errno
import os
from pathlib import Path

import harness
from file_systems import BLOCK, FREE_WHEN_FULL, MIB
from small_disks import DiskTest


class Ext4(DiskTest):
    kind = "ext4"

    def setUp(self):
        super().setUp()
        self.make_disk(self.kind, 64)
        self.file = Path(self.mount, "file")
        self.file.touch()
        self.disk.sync()

    def append(self, data):
        with open(self.file, "ab", buffering=0) as file:
            file.write(data)
            os.fsync(file.fileno())

    def test_a_full_disk_has_no_block(self):
        self.fill("first", leave=3 * MIB)
        self.assertAlmostEqual(self.free(), 3 * MIB, delta=8 * BLOCK)

        self.fill("second")
        self.fill("third")
        self.assertLessEqual(self.free(), FREE_WHEN_FULL[self.kind])
        with self.assertRaises(OSError) as caught:
            self.append(bytes(BLOCK))
        self.assertEqual(caught.exception.errno, errno.ENOSPC)

        self.unfill()
        self.assertGreater(self.free(), 48 * MIB)

    def test_a_power_cut_loses_only_what_is_not_synced(self):
        self.append(b"s" * BLOCK)
        with open(self.file, "ab") as file:
            file.write(b"u" * BLOCK)

        self.disk.cut_power()
        self.disk.boot()
        self.assertEqual(self.file.read_bytes().rstrip(b"\0"), b"s" * BLOCK)

    def test_a_full_pool_fails_a_sync(self):
        if not self.disk.can_fail_writes():
            self.skipTest("this machine does not let us limit the requests of a loop device")

        self.append(b"s" * BLOCK)
        with self.disk.failing_writes(), self.assertRaises(OSError):
            self.append(b"f" * MIB)

        self.disk.cut_power()
        self.disk.boot()
        self.assertTrue(self.file.read_bytes().startswith(b"s" * BLOCK))
        self.append(b"n" * MIB)


class Xfs(Ext4):
    kind = "xfs"


class Btrfs(Ext4):
    kind = "btrfs"


if __name__ == "__main__":
    harness.main(mounts=True)
