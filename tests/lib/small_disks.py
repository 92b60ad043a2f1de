"""Nodes on file systems that are small enough to fill."""

import os
import re
import subprocess

import harness

MIB = 1 << 20
LINE = 1000
# Before the write, or by the file system itself, when what was measured went to others meanwhile.
REFUSED = re.compile(
    r"(\d+) bytes are needed, (\d+) are free(?: on storage storage_mmap; writes resume at (\d+) free|: .*No space left)"
)


class DiskTest(harness.TestCase):
    """A test with a file system of its own. Every node must be given its data folder by `node_on_disk`."""

    def setUp(self):
        super().setUp()
        if not harness.own_mounts():
            self.skipTest("this machine does not let us mount a small file system (root, and a mount namespace)")
        self.mount = self.path("disk")
        self.mounted = False
        os.mkdir(self.mount)
        self.addCleanup(self._unmount)

    def make_disk(self, kind, mib):
        if kind == "tmpfs":
            subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={mib}m", "streamit-test", self.mount], check=True)
        else:
            if not os.path.exists("/dev/loop-control"):
                self.skipTest("this machine has no loop devices to mount an ext4 image with")
            image = self.path("disk.img")
            with open(image, "wb") as file:
                file.truncate(mib * MIB)
            subprocess.run(["mkfs.ext4", "-q", "-F", image], check=True)
            subprocess.run(["mount", "-o", "loop", image, self.mount], check=True)
        self.mounted = True

    def _unmount(self):
        for node in self.nodes:
            if node.process is not None:
                self.assertEqual(node.stop(), 0)
        if self.mounted:
            subprocess.run(["umount", self.mount], check=True)

    def node_on_disk(self, sets=()):
        node = self.node(sets=list(sets))
        node.data_dir = os.path.join(self.mount, "data")
        return node

    # ---- the disk

    def free(self):
        stat = os.statvfs(self.mount)
        return stat.f_bavail * stat.f_frsize

    def total(self):
        """The size as a node counts it: without the blocks that the file system reserves."""
        stat = os.statvfs(self.mount)
        reserved = stat.f_bfree - stat.f_bavail
        return (stat.f_blocks - reserved) * stat.f_frsize

    def fill(self, name, leave=0):
        """Write to a file until only `leave` bytes are free; 0: until not one byte more can be written."""
        fd = os.open(os.path.join(self.mount, name), os.O_WRONLY | os.O_CREAT | os.O_APPEND)
        try:
            block = MIB
            while block > 0:
                room = self.free() - leave if leave else block
                if room <= 0:
                    break
                try:
                    os.write(fd, bytes(min(block, room)))
                except OSError:
                    block //= 16
        finally:
            os.close(fd)

    def unfill(self, name):
        os.unlink(os.path.join(self.mount, name))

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
