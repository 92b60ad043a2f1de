#!/usr/bin/env tests/python
"""The storage tests pass under the kernels of Debian 12 and 13, whose file systems differ in what follows an error.

To run other commands once, name them in STREAMIT_KERNEL_TESTS, with a semicolon between them.
"""

import os
import shlex

import harness
import kernels

# Commands in the root of the tree; each gets a boot of its own. Without KVM, they take about ten times as long.
TESTS = [
    "$BUILD/tests/test_storage_mmap_journal",
    "$BUILD/tests/test_storage_mmap_space",
    "$BUILD/tests/test_storage_mmap_verify",
    "$BUILD/tests/test_metadata_raft_sync_order",
    "tests/chaos/test_failed_writes.py Ext4",
    "tests/chaos/test_failed_writes.py Xfs",
    "tests/chaos/test_failed_writes.py Btrfs",
]
HANG_S = 3600


class Kernels(harness.TestCase):
    def check(self, release, version):
        kernel = kernels.Kernel(release)
        self.assertTrue(kernel.package.startswith(f"linux-image-{version}."), kernel.package)

        chosen = os.environ.get("STREAMIT_KERNEL_TESTS")
        for line in chosen.split(";") if chosen else TESTS:
            with self.subTest(line):
                command = [word.replace("$BUILD", harness.BUILD) for word in shlex.split(line)]
                status, console = kernel.run(command, self.folder, HANG_S)
                print(f"---- {line} under {kernel.package}\n{console}", flush=True)
                self.assertEqual(status, 0)  # 77 too is a failure: the guest has all that a test may need

    def test_debian_12(self):
        self.check("bookworm", "6.1")

    def test_debian_13(self):
        self.check("trixie", "6.12")


if __name__ == "__main__":
    harness.main()
