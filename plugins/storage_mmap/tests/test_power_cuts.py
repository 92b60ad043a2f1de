#!/usr/bin/env tests/python
"""The invariants of the journal, under random histories with a power cut or a kill at many moments of each.

`random_life` appends, rolls, truncates, compacts, trims, resets and reopens some logs with flush.policy=commit, while
syncs are slow or fail and the disk is full at times. For each moment, the model of the disk makes a folder that may be
left. Its logs must open without corruption, have all that counted as synced, and be the start of one log that has
existed: never a mixture of two, and never one whose truncation was durable.

`RealDisks` leaves the result to ext4, XFS or btrfs instead: each life ends at a random call, and the power goes.
"""

import errno
import os
import random
import shutil
import signal
import subprocess
import tempfile
import unittest
import uuid

import faultfs
import harness
import powerloss
from file_systems import Disk

PROGRAM = os.path.join(harness.BUILD, "tests", "random_life")
LIVES = int(os.environ.get("STREAMIT_SEEDS") or (400 if harness.FULL else 12))
MOMENTS = 25
CALLS = 400  # about as many writes and syncs as a life has


class Log:
    """What the history allows of one partition. A version of the log maps offsets to the IDs of batches."""

    def __init__(self):
        self.now = {}
        self.older = []  # versions that may still come back
        self.synced = 0  # the offsets below it must be there
        self.start = 0  # the log starts here at the latest
        self.limit = None  # of `synced`, during a truncation
        self.found = []  # the batches that an open is listing

    def replace(self, end):
        self.older.append(self.now)
        self.now = {offset: batch for offset, batch in self.now.items() if offset < end}

    def apply(self, what, offset, second, third):
        if what == "append":
            self.now.update({offset + i: second + i for i in range(third)})
        elif what == "undone":
            self.replace(offset)
        elif what == "synced":
            self.synced = max(self.synced, offset if self.limit is None else min(offset, self.limit))
        elif what in ("cutting", "resetting"):
            self.limit = offset if what == "cutting" else 0
            self.synced = min(self.synced, self.limit)
            self.start = max(self.start, offset if what == "resetting" else 0)
        elif what in ("cut", "reset"):
            self.replace(self.limit)
            self.limit = None
            self.synced = max(self.synced, offset if what == "reset" else 0)
        elif what == "trim":
            self.start = max(self.start, offset)
        elif what == "settled" and self.limit is None:
            self.older = []
        elif what == "found":
            self.found.append(second)
        elif what == "opened":
            self.reopened(offset, second, third)

    def reopened(self, start, end, synced):
        """An open in the same process may undo a truncation that was not durable, or finish one that had failed."""
        self.check(start, end, self.found)
        self.limit = None
        self.older.append(self.now)
        self.now = {offset: batch for offset, batch in self.now.items() if offset < start}
        self.now.update(enumerate(self.found, start))
        self.found = []
        self.synced = max(self.synced, synced)

    def check(self, start, end, batches):
        found = dict(enumerate(batches, start))
        assert len(batches) == end - start, "the log has a gap"
        assert start <= self.start, f"the log starts at {start}, after {self.start}"
        assert end >= self.synced, f"the log ends at {end}, but {self.synced} was synced"
        assert all(found[at] == self.now[at] for at in range(start, self.synced)), "a synced batch was replaced"
        assert any(found.items() <= version.items() for version in [self.now, *self.older]), "removed batches are back"


def logs_after(history):
    """The logs that have been created, after the lines of a history."""
    logs = {}
    for line in history.decode().splitlines():
        what, name, *numbers = line.split()
        if what == "opened" or name in logs:
            logs.setdefault(name, Log()).apply(what, *map(int, numbers))
    return logs


def add_faults(layer, rng):
    """Slow syncs, and perhaps some calls that fail."""
    for calls, path, error in (
        (["sync"], "storage_mmap/journal.?", errno.EIO),
        (["write"], "storage_mmap/journal.?", errno.ENOSPC),
        (["sync"], "storage_mmap/?-0/*.log", errno.EIO),
        (["write"], "storage_mmap/?-0/*.log", errno.ENOSPC),
    ):
        if rng.random() < 0.2:
            layer.rule(*calls, path=path, error=error, after=rng.randrange(3, 40), times=1)
    layer.rule("sync", path="storage_mmap/?-0/*.log", delay_us=rng.choice([1, 3000]))
    layer.rule("sync", delay_us=rng.choice([100, 500]))


@unittest.skipUnless(faultfs.available(), "no fault layer in this build")
class LifeCase(unittest.TestCase):
    def setUp(self):
        folder = tempfile.TemporaryDirectory(prefix="streamit-test-")
        self.addCleanup(folder.cleanup)
        self.folder = folder.name

    def run_program(self, layer, *arguments, statuses=(0,)):
        done = subprocess.run([*layer.prefix(), PROGRAM, *arguments], capture_output=True, timeout=120, check=False)
        self.assertIn(done.returncode, statuses, done.stdout + done.stderr)
        return done.stdout.decode()

    def check_logs(self, layer, history):
        """Compare the logs below a layer with a history, and close the layer. Returns the number of logs."""
        shown = self.run_program(layer, "show", layer.root)
        layer.close()

        logs = logs_after(history)
        for line in shown.splitlines():
            name, status, flags, start, end, *batches = line.split()
            if name not in logs:
                continue
            try:
                assert (status, flags) == ("OK", "0"), "it is corrupted or possibly short"
                logs[name].check(int(start), int(end), [int(batch) for batch in batches])
            except AssertionError as error:
                lines = [text for text in history.decode().splitlines() if text.split()[1] == name]
                self.fail(f"{error}: {line}, after {lines[-30:]}")
        return len(logs)


class PowerCuts(LifeCase):
    def layer(self, name, boot_id, journal):
        root = os.path.join(self.folder, name)
        os.makedirs(root, exist_ok=True)
        return faultfs.Layer(self.folder, root, journal, 64 << 20, boot_id, real_sync=False, name=name)

    def live(self, rng, boot_id):
        """The calls of one life."""
        layer = self.layer("life", boot_id, journal=True)
        powerloss.write_tree({}, layer.root)
        add_faults(layer, rng)

        self.run_program(layer, "live", layer.root, str(rng.getrandbits(32)))
        records = powerloss.read_journal(layer.journal)
        layer.close()
        return records

    def check(self, tree, history, boot_id):
        layer = self.layer("left", boot_id, journal=False)
        powerloss.write_tree(tree, layer.root)
        return self.check_logs(layer, history)

    def test_logs_keep_what_was_synced_and_never_mix(self):
        seed, checked = harness.seed(), 0
        for life in range(LIVES):
            rng = random.Random(f"{seed}-{life}")
            boot_id = str(uuid.uuid4())
            records = self.live(rng, boot_id)

            disk, done = powerloss.Disk.of({}), 0
            for moment in sorted(rng.sample(range(1, len(records)), min(MOMENTS, len(records) - 1))):
                disk.replay(records, done, moment)
                done, now = moment, disk.now()
                is_kill = rng.random() < 0.2
                with self.subTest(life=life, moment=moment, is_kill=is_kill):
                    tree = now if is_kill else disk.crash(rng)
                    checked += self.check(tree, now.get("history", b""), boot_id if is_kill else str(uuid.uuid4()))
        self.assertGreater(checked, LIVES * MOMENTS)


class RealDisks(LifeCase):
    def live_and_check(self, disk, life, rng):
        root, history = os.path.join(disk.mount, str(life)), os.path.join(self.folder, "history")
        os.mkdir(root)
        os.symlink(history, os.path.join(root, "history"))  # the history must survive the power cut
        with open(history, "wb"):
            disk.sync()

        layer = faultfs.Layer(self.folder, root, boot_id=str(uuid.uuid4()))
        layer.rule("write", "sync", "rename", "unlink", "truncate", kill=True, after=rng.randrange(CALLS))
        add_faults(layer, rng)
        self.run_program(layer, "live", root, str(rng.getrandbits(32)), statuses=(0, -signal.SIGKILL))
        layer.close()

        disk.cut_power()
        disk.boot()
        checked = self.check_logs(faultfs.Layer(self.folder, root, boot_id=str(uuid.uuid4())), harness.read(history))
        shutil.rmtree(root)
        return checked

    def lives(self, kind):
        disk = Disk(os.path.join(self.folder, "disk"), kind, 64)
        self.addCleanup(disk.close)

        seed, checked = harness.seed(), 0
        for life in range(LIVES):
            with self.subTest(life=life):
                checked += self.live_and_check(disk, life, random.Random(f"{seed}-{kind}-{life}"))
        self.assertGreater(checked, 0)

    def test_ext4(self):
        self.lives("ext4")

    def test_xfs(self):
        self.lives("xfs")

    def test_btrfs(self):
        self.lives("btrfs")


if __name__ == "__main__":
    harness.main(mounts=True)
