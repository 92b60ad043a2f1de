"""Real file systems that are small enough to fill, and whose disk can fail writes and lose power.

    disk = Disk(folder, "xfs", 64)         mounted at disk.mount; skips the test if this machine cannot do that
    disk.fill("other") ... disk.unfill("other")
    with disk.failing_writes(): ...        the pool is full
    disk.cut_power() ... disk.boot()       what was not synced is gone
    disk.close()

Except for tmpfs, a file system is in an image on a loop device. The image is a sparse file in a tmpfs of its own, its
pool, so the disk is thin-provisioned. The program must have its own mounts (`harness.main(mounts=True)`): when it ends,
the kernel removes them and detaches the loop devices.
"""

import contextlib
import errno
import fcntl
import os
import shutil
import struct
import subprocess
import unittest
from collections.abc import Callable, Iterator
from pathlib import Path

import harness

MIB = 1 << 20
BLOCK = 4096
FS_IOC_SHUTDOWN, NO_LOG_FLUSH = 0x8004587D, 2
LOOP_SET_STATUS64, LOOP_GET_STATUS64 = 0x4C04, 0x4C05

# How each kind is made, and about how many MiB it takes for itself. They get the layout of a large disk: by default,
# a small ext4 has blocks of 1 KiB, and XFS needs 300 MiB.
FORMATS = {
    "ext4": (["-F", "-T", "default", "-O", "has_journal", "-E", "lazy_itable_init=0,lazy_journal_init=0"], 6),
    "xfs": (["--unsupported", "-d", "agcount=2"], 10),
    "btrfs": ([], 82),
}
KINDS = list(FORMATS)
FREE_WHEN_FULL = {"tmpfs": 0, "ext4": 0, "xfs": 4 * BLOCK, "btrfs": 0}  # XFS needs five blocks to write one
SPARE = "spare"  # an empty file that `fill` uses if it cannot create one


def _run(*command: object) -> str:
    done = subprocess.run([str(word) for word in command], capture_output=True, text=True, check=False)
    assert done.returncode == 0, f"{done.args}: {done.stderr}"
    return done.stdout.strip()


def _require(kind: str) -> None:
    if not harness.own_mounts():
        raise unittest.SkipTest("this machine does not let us mount a file system (root, and a mount namespace)")
    if kind == "tmpfs":
        return

    if not os.path.exists("/dev/loop-control"):
        raise unittest.SkipTest("this machine has no loop devices")
    if not shutil.which(f"mkfs.{kind}"):
        raise unittest.SkipTest(f"mkfs.{kind} is not installed")

    # The kernel loads the module of a file system at the first attempt to mount one.
    subprocess.run(["mount", "-t", kind, os.devnull, "/mnt"], capture_output=True, check=False)
    if kind not in Path("/proc/filesystems").read_text().split():
        raise unittest.SkipTest(f"this kernel has no {kind}")


def _mount_tmpfs(folder: str, mib: int) -> None:
    _run("mount", "-t", "tmpfs", "-o", f"size={mib}m", "streamit-test", folder)


def _resize_tmpfs(folder: str, size: object) -> bool:
    command = ["mount", "-o", f"remount,size={size}", folder]
    return subprocess.run(command, capture_output=True, check=False).returncode == 0


def shrink_tmpfs(folder: str) -> None:
    """Leave a tmpfs no free block. That takes no memory, however large it is."""
    while True:
        stat = os.statvfs(folder)
        if _resize_tmpfs(folder, max(stat.f_blocks - stat.f_bfree, 1) * stat.f_frsize):  # the size 0 means unlimited
            return
        # Somebody has written meanwhile.


def grow_tmpfs(folder: str, mib: int) -> None:
    assert _resize_tmpfs(folder, f"{mib}m")


def _fits(call: Callable[..., object], *args: object) -> bool:
    """False if the call finds no space."""
    try:
        call(*args)
    except OSError as error:
        if error.errno != errno.ENOSPC:
            raise
        return False
    return True


def _extend(fd: int, length: int) -> bool:
    return length >= BLOCK and _fits(os.posix_fallocate, fd, os.fstat(fd).st_size, length)


def _take_all(fd: int) -> bool:
    """Returns True if the file has grown."""
    before = os.fstat(fd).st_size
    for length in 16 * MIB, MIB, 16 * BLOCK, BLOCK:
        while _extend(fd, length):
            pass

    # A write can get blocks that a reservation cannot.
    while _fits(os.write, fd, bytes(BLOCK)):
        pass
    return os.fstat(fd).st_size > before


class Disk:
    def __init__(self, mount: str, kind: str, mib: int) -> None:
        """A file system with about `mib` for files, in the folder `mount`. Its pool is beside that folder."""
        _require(kind)
        self.mount, self.kind = mount, kind
        self._pool = f"{mount}.pool"
        self._image = os.path.join(self._pool, "image")
        self._device = ""
        self._fillers: dict[str, str] = {}  # the name in a call of `fill` -> the file that has taken the space

        os.makedirs(mount, exist_ok=True)
        if kind == "tmpfs":
            _mount_tmpfs(mount, mib)
        else:
            self._format(mib)
        Path(mount, SPARE).touch()
        self.sync()

    def _format(self, mib: int) -> None:
        options, overhead = FORMATS[self.kind]
        image_mib = mib + overhead
        self._pool_mib = image_mib + 1
        os.mkdir(self._pool)
        _mount_tmpfs(self._pool, self._pool_mib)
        _run("truncate", "--size", image_mib * MIB, self._image)
        _run(f"mkfs.{self.kind}", "-q", *options, self._image)

        # Only free blocks are missing in the pool. So a full pool does not at once fail the file system's journal.
        _run("fallocate", "--length", image_mib * MIB, self._image)
        self._mount_image()
        _run("fstrim", self.mount)

    def _mount_image(self) -> None:
        _run("mount", "-t", self.kind, "-o", "loop", self._image, self.mount)
        self._device = _run("findmnt", "--noheadings", "--output", "SOURCE", "--mountpoint", self.mount)

    def close(self) -> None:
        """The disk is gone as soon as no process uses it."""
        _run("umount", "--lazy", self.mount)
        if self.kind != "tmpfs":
            _run("umount", "--lazy", self._pool)

    def sync(self) -> None:
        """Write the page cache to the disk, as the kernel does after half a minute."""
        _run("sync", "--file-system", self.mount)

    # ---- space

    def free(self) -> int:
        stat = os.statvfs(self.mount)
        return stat.f_bavail * stat.f_frsize

    def total(self) -> int:
        """The size as a node counts it: without the blocks that the file system reserves."""
        stat = os.statvfs(self.mount)
        reserved = stat.f_bfree - stat.f_bavail
        return (stat.f_blocks - reserved) * stat.f_frsize

    def fill(self, name: str, leave: int = 0) -> None:
        """Let a file grow until only `leave` bytes are free; 0: until no file can get another block. btrfs then
        still has room for metadata, which includes files of up to 2 KiB."""
        can_create = _fits(Path(self.mount, name).touch)
        path = self._fillers.setdefault(name, os.path.join(self.mount, name if can_create else SPARE))

        # A sync returns space: what was set aside for delayed writes, and on btrfs the old copies of changed blocks.
        # btrfs also counts a reservation only after a sync.
        with open(path, "ab", buffering=0) as file:
            self.sync()
            while _extend(file.fileno(), self.free() - leave) if leave else _take_all(file.fileno()):
                self.sync()

    def unfill(self, *names: str) -> None:
        """Return the space that `fill` has taken under these names, or under all."""
        for name in names or list(self._fillers):
            path = self._fillers.pop(name)
            os.truncate(path, 0)  # XFS would free the blocks of a deleted file only later
            if os.path.basename(path) != SPARE:
                os.unlink(path)
        self.sync()

    # ---- failed writes

    def _request_limit(self) -> Path:
        return Path("/sys/block", os.path.basename(self._device), "queue/max_sectors_kb")

    def can_fail_writes(self) -> bool:
        return os.sysconf("SC_PAGESIZE") == BLOCK and os.access(self._request_limit(), os.W_OK)

    @contextlib.contextmanager
    def failing_writes(self) -> Iterator[None]:
        """The pool is full: the disk fails each write to a block that was never written. The file system may then
        turn read-only until the next boot."""
        # Some loop drivers report success for a request that has failed halfway. One block cannot fail halfway.
        limit = self._request_limit()
        before = limit.read_text()
        limit.write_text(str(BLOCK // 1024))
        try:
            shrink_tmpfs(self._pool)
            yield
        finally:
            grow_tmpfs(self._pool, self._pool_mib)
            limit.write_text(before)

    def write_back(self) -> "subprocess.Popen[bytes]":
        """Begin a `sync` that may fail. While writes fail, it may not end: XFS retries those of its metadata."""
        return subprocess.Popen(["sync", "--file-system", self.mount], stderr=subprocess.DEVNULL)

    def is_broken(self) -> bool:
        """True if the file system has shut down or turned read-only."""
        try:
            os.utime(self.mount)
        except OSError as error:
            return error.errno != errno.ENOSPC
        return False

    # ---- power

    def cut_power(self) -> None:
        """From now on, nothing reaches the disk."""
        assert self._device, "a tmpfs has no disk"
        try:
            root = os.open(self.mount, os.O_RDONLY)
            try:
                fcntl.ioctl(root, FS_IOC_SHUTDOWN, struct.pack("I", NO_LOG_FLUSH))
            finally:
                os.close(root)
        except OSError as error:
            if error.errno == errno.ENOTTY:
                self._freeze_image()
            elif error.errno != errno.EIO:  # it has shut down before
                raise

    def _freeze_image(self) -> None:
        """For btrfs, which most kernels cannot shut down: the device shrinks to one block, so every request fails."""
        with open(self._device, "rb") as device:
            status = bytearray(232)  # struct loop_info64
            fcntl.ioctl(device, LOOP_GET_STATUS64, status)
            struct.pack_into("Q", status, 32, BLOCK)  # lo_sizelimit
            fcntl.ioctl(device, LOOP_SET_STATUS64, status)

    def boot(self) -> None:
        """Mount the file system again, with an empty page cache. No process may use it."""
        _run("umount", self.mount)
        harness.until("the loop device is detached", lambda: not _run("losetup", "--associated", self._image))
        self._mount_image()
