"""Nodes on file systems that are small enough to fill."""

import os
import re
import subprocess
import uuid

import faultfs
import harness
from file_systems import KINDS, MIB, Disk

LINE = 1000
# Before the write, or by the file system itself, when what was measured went to others meanwhile.
REFUSED = re.compile(
    r"(\d+) bytes are needed, (\d+) are free(?: on storage storage_mmap; writes resume at (\d+) free|: .*No space left)"
)


def on_real_disks(case):
    """Subclasses of a DiskTest, whose `kind` is ext4, XFS and btrfs."""
    return [
        type(case.__name__ + kind.title(), (case,), {"kind": kind, "__module__": case.__module__}) for kind in KINDS
    ]


class DiskTest(harness.TestCase):
    """A test with a file system of its own. Every node must be given its data folder by `node_on_disk`."""

    kind = "tmpfs"  # for tests that `on_real_disks` repeats

    def setUp(self):
        super().setUp()
        self.mount = self.path("disk")

    def make_disk(self, kind, mib):
        """`kind` is "tmpfs", or one of `file_systems.KINDS`."""
        self.disk = Disk(self.mount, kind, mib)
        self.addCleanup(self.disk.close)
        self.addCleanup(self._stop_nodes)

    def _stop_nodes(self):
        for node in self.nodes:
            if node.process is not None:
                self.assertEqual(node.stop(), 0)

    def node_on_disk(self, sets=()):
        node = self.node(sets=list(sets))
        node.data_dir = os.path.join(self.mount, "data")
        return node

    # ---- the disk

    def free(self):
        return self.disk.free()

    def total(self):
        return self.disk.total()

    def fill(self, name, leave=0):
        self.disk.fill(name, leave)

    def unfill(self, *names):
        self.disk.unfill(*names)

    def lose_power(self):
        """End the nodes, and lose what they have not synced. Their next start sees a new boot ID."""
        if not faultfs.available():
            self.skipTest("no fault layer in this build")

        for node in self.nodes:
            if node.process is not None:
                node.kill()
        self.disk.cut_power()
        self.disk.boot()

        layer = faultfs.Layer(self.folder, self.mount, boot_id=str(uuid.uuid4()))
        self.addCleanup(layer.close)
        for node in self.nodes:
            node.prefix = layer.prefix()

    # ---- the node

    def page(self, node, path):
        status, body = node.get(path)
        self.assertEqual(status, 200)
        return body

    def level(self, node):
        return node.metric('streamit_disk_level{storage="storage_mmap"}')

    def create(self, node, topic, *config):
        self.cli(node, "topic", "create", "--name", topic, *[a for c in config for a in ("--config", c)])

    def consume(self, node, topic):
        return self.cli(node, "consume", "--topic", topic, "--from", "beginning", "--until-end").out_bytes

    def produce(self, node, topic, data, status=0):
        return self.cli(node, "produce", "--topic", topic, data=data, status=status)

    def assert_refused(self, result):
        """DISK_FULL, with what is needed, what is there, and from when on."""
        self.assertEqual(result.status, 1, repr(result))
        sentence = self.error(result, "DISK_FULL")
        found = REFUSED.search(sentence)
        self.assertTrue(found, sentence)
        needed = int(found[1])
        self.assertGreater(needed, 0)
        if found[3] is not None:
            self.assertLess(int(found[2]), int(found[3]))
        return needed

    def fill_up(self, node, topics, source):
        """All producers at once, at full speed from the same file, until each is refused. Returns what each was
        told."""
        processes = []
        for topic in topics:
            command = [harness.CLI, "--server", node.server, "produce", "--topic", topic, "--file", source]
            processes.append(
                (
                    command,
                    harness.spawn(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE),
                )
            )
        acked = []
        for command, process in processes:
            out, err = process.communicate(timeout=harness.WAIT_S)
            result = harness.Result(command, process.returncode, out, err)
            self.assert_refused(result)
            acked.append(result.summary()["records"])
        return acked

    def top_up(self, node, topic):
        """Fill the rest, until not even a topic can be created and /ready reports the full disk. A refused write gives
        its reserved space back later, so the level can fall between any two steps. Then the filling continues."""
        chunk = b"f" * 999 + b"\n"

        def refused():
            if self.level(node) != 2:
                self.produce(node, topic, chunk * 200, status=None)
                return None
            creation = self.cli(node, "topic", "create", "--name", "more", status=None)
            if creation.status == 0:
                self.cli(node, "topic", "delete", "--name", "more")
                return None
            return creation if "disk_full:storage_mmap" in self.page(node, "/ready") else None

        self.error(harness.until("the disk is full", refused), "DISK_FULL")

    def assert_kept(self, node, topics, acked, lines):
        """Each topic holds exactly a beginning of the source, and all of it that was acknowledged."""
        ends = []
        for topic, count in zip(topics, acked):
            found = self.consume(node, topic)
            self.assertGreaterEqual(len(found) // (LINE + 1), count, topic)
            self.assertEqual(len(found) % (LINE + 1), 0, topic)
            self.assertTrue(lines.startswith(found), f"{topic}: other bytes came back")
            ends.append(len(found))
        return ends

    def source(self, mib):
        """A file of lines that no compression and no chance makes alike."""
        path = self.path("lines")
        with open(path, "wb") as file:
            while file.tell() < mib * MIB:
                file.write(os.urandom(LINE // 2).hex().encode() + b"\n")
        return path, harness.read(path)
