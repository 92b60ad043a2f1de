"""A real file system on a device with the latency, bandwidth and IOPS of a cloud volume. It needs root and FUSE."""

import contextlib
import dataclasses
import os
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import measure  # first: it sets the path

import harness

FORMATS = {
    "ext4": ["mkfs.ext4", "-q", "-N", "20000", "-O", "has_journal", "-E", "nodiscard,lazy_itable_init=0"],
    "xfs": ["mkfs.xfs", "-q", "-K"],
}


@dataclasses.dataclass(frozen=True)
class Volume:
    """The defaults are the limits of a general-purpose volume of the large clouds."""

    megabytes: int = 2500
    latency_us: int = 1000
    mb_per_s: int = 125
    iops: int = 3000


@dataclasses.dataclass(frozen=True)
class Mounted:
    path: str
    block: Path  # the device, in /sys

    def written(self) -> tuple[int, int]:
        """The requests and bytes that were written to the device so far."""
        fields = [int(word) for word in (self.block / "stat").read_text().split()]
        return fields[4], fields[6] * 512


def clean_up(*command: str | Path) -> None:
    """A failure does not stop the later steps."""
    subprocess.run(command, check=False)


@contextlib.contextmanager
def mounted(folder: str, file_system: str, volume: Volume) -> Iterator[Mounted]:
    program = measure.program("raw_cloud_disk")
    if os.geteuid() != 0 or not os.path.exists("/dev/fuse") or not os.path.exists(program):
        raise measure.Skipped("the cloud disk needs root, /dev/fuse, and a build with libfuse3-dev")

    available_mb = int(measure.field("/proc/meminfo", "MemAvailable").split()[0]) // 1000
    if available_mb < 2 * volume.megabytes:
        raise measure.Skipped(f"the cloud disk and its page cache need {2 * volume.megabytes:,} MB of memory")

    with contextlib.ExitStack() as stack:
        top = Path(tempfile.mkdtemp(dir=folder))
        image, path = top / "image", top / "mount"
        image.touch()
        path.mkdir()

        # The disk must not wait for a core that the load has.
        process = harness.spawn(["nice", "-n", measure.PRIORITY, program, image, *dataclasses.astuple(volume)])
        stack.callback(measure.end, process)
        harness.until("the cloud disk starts", lambda: image.stat().st_size or process.poll() is not None)
        if process.poll() is not None:
            raise measure.Failure(f"{program} has ended with {process.returncode}")
        stack.callback(clean_up, "umount", "--lazy", image)

        device = measure.run(["losetup", "--find", "--show", "--direct-io=on", image]).decode().strip()
        stack.callback(clean_up, "losetup", "--detach", device)

        # The scheduler merges neighbouring requests, as a cloud disk does.
        # The next user of the loop device needs its flushes again.
        block = Path("/sys/block", os.path.basename(device))
        for name, value, usual in ("write_cache", "write through", "write back"), ("scheduler", "mq-deadline", "none"):
            (block / "queue" / name).write_text(value)
            stack.callback((block / "queue" / name).write_text, usual)

        measure.run([*FORMATS[file_system], device])
        measure.run(["mount", device, path])
        stack.callback(clean_up, "umount", "--lazy", path)  # after a failure, a node may still use it
        yield Mounted(str(path), block)
