"""What can go wrong beneath a node: its disk fills, fails, gets slow or changes what it holds, and the power goes.

    machine = Machine(node, folder)        before the node starts for the first time
    machine.fill() ... machine.make_room()
    rule = machine.layer.rule("write", error=errno.EIO) ... rule.clear()
    node.kill(); machine.lose_power(rng)   what its disk had not synced may be gone

The disk is a small file system of its own where the machine allows mounts (`harness.own_mounts`), and the fault layer
stands between the node and its files where there is one (`faultfs.available`). Without them the node runs as always,
and the faults that need them cannot be had.

`Machine` takes the effect of a power cut from a model of the disk. `RealMachine` leaves it to a real file system.
"""

import os
import subprocess
import uuid

import faultfs
import harness
import powerloss
from file_systems import Disk, grow_tmpfs, shrink_tmpfs

DISK_MIB = 2048  # memory is taken for what is stored only
JOURNAL_BYTES = 1 << 30  # a file with holes


def _new_boot_id(layer, rng):
    with open(layer.boot_id, "w", encoding="ascii") as file:
        file.write(f"{uuid.UUID(int=rng.getrandbits(128))}\n")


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

    def fill(self):
        """Nothing more fits on the disk."""
        shrink_tmpfs(self.disk)

    def make_room(self):
        grow_tmpfs(self.disk, DISK_MIB)

    def lose_power(self, rng):
        """What an earlier process had written counts as synced; of what this one wrote, any part that was not may be
        gone."""
        if records := powerloss.read_journal(self.layer.journal):
            disk, wrong = powerloss.settle(records, self.before, self.node.data_dir)
            assert not wrong, f"the journal differs from the folder: {wrong}"
            powerloss.write_tree(disk.crash(rng), self.node.data_dir)
        _new_boot_id(self.layer, rng)

    def close(self):
        """The disk is gone as soon as no process uses it."""
        if self.mounted:
            subprocess.run(["umount", "--lazy", self.disk], check=True)
        if self.layer:
            self.layer.close()


class RealMachine:
    """The same faults on a file system of `file_systems.KINDS`. It needs mounts and the fault layer."""

    def __init__(self, node, folder, kind, mib):
        self.disk = Disk(os.path.join(folder, f"disk{node.id}"), kind, mib)
        node.data_dir = os.path.join(self.disk.mount, "data")
        self.layer = faultfs.Layer(folder, node.data_dir, boot_id=str(uuid.uuid4()), name=f"layer{node.id}")
        node.prefix = self.layer.prefix()
        node.machine = self
        os.mkdir(node.data_dir)
        self.disk.sync()

    def starts(self):
        """A real disk needs no record of what the folder held."""

    def fill(self):
        self.disk.fill("other")

    def make_room(self):
        self.disk.unfill()

    def lose_power(self, rng):
        self.disk.cut_power()
        self.disk.boot()
        _new_boot_id(self.layer, rng)

    def close(self):
        self.disk.close()
        self.layer.close()
