"""What can go wrong beneath a node: its disk fills, fails, gets slow or changes what it holds, and the power goes.

    machine = Machine(node, folder)        before the node starts for the first time
    machine.fill() ... machine.make_room()
    rule = machine.layer.rule("write", error=errno.EIO) ... rule.clear()
    node.kill(); machine.lose_power(rng)   what its disk had not synced may be gone

The disk is a small file system of its own where the machine allows mounts (`harness.own_mounts`), and the fault layer
stands between the node and its files where there is one (`faultfs.available`). Without them the node runs as always,
and the faults that need them cannot be had.
"""

import os
import subprocess
import uuid

import faultfs
import harness
import powerloss

DISK_MIB = 2048  # memory is taken for what is stored only
JOURNAL_BYTES = 1 << 30  # a file with holes


class Machine:
    def __init__(self, node, folder):
        self.node = node
        self.disk = os.path.join(folder, f"disk{node.id}")
        self.layer = None
        self.before = {}  # what the folder held when the process started
        os.mkdir(self.disk)
        self.mounted = harness.own_mounts()
        if self.mounted:
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "streamit-test", self.disk], check=True)
        node.data_dir = os.path.join(self.disk, "data")
        if faultfs.available():
            self.layer = faultfs.Layer(
                folder,
                node.data_dir,
                journal=True,
                journal_bytes=JOURNAL_BYTES,
                boot_id=str(uuid.uuid4()),
                name=f"layer{node.id}",
            )
            node.prefix = self.layer.prefix()
        node.machine = self

    def starts(self):
        """The node's process is about to start."""
        os.makedirs(self.node.data_dir, exist_ok=True)
        if self.layer:
            self.before = powerloss.read_tree(self.node.data_dir)
            powerloss.clear_journal(self.layer.journal)

    def _resize(self, size):
        command = ["mount", "-o", f"remount,size={size}", self.disk]
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def fill(self):
        """Nothing more fits on the disk."""
        while True:
            stat = os.statvfs(self.disk)
            if self._resize(max(stat.f_blocks - stat.f_bfree, 1) * stat.f_frsize):  # the size 0 means unlimited
                return
            # The node has written meanwhile.

    def make_room(self):
        assert self._resize(f"{DISK_MIB}m")

    def lose_power(self, rng):
        """What an earlier process had written counts as synced; of what this one wrote, any part that was not may be
        gone."""
        if records := powerloss.read_journal(self.layer.journal):
            disk, wrong = powerloss.settle(records, self.before, self.node.data_dir)
            assert not wrong, f"the journal differs from the folder: {wrong}"
            powerloss.write_tree(disk.crash(rng), self.node.data_dir)
        with open(self.layer.boot_id, "w", encoding="ascii") as file:
            file.write(f"{uuid.UUID(int=rng.getrandbits(128))}\n")

    def close(self):
        """The disk is gone as soon as no process uses it."""
        if self.mounted:
            subprocess.run(["umount", "--lazy", self.disk], check=True)
        if self.layer:
            self.layer.close()
