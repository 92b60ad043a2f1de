"""The slow disk of the benchmarks: the cloud disk where the machine allows it, and otherwise a library that makes each
sync 2 ms longer."""

import dataclasses
import os
import sys
import tempfile

import measure  # first: it sets the path

import cloud_disk

SPARE_MB, NODE_MB = 2000, 1000


@dataclasses.dataclass(frozen=True)
class Place:
    folder: str
    prefix: tuple[str, ...] = ()  # what stands before a command that uses the folder


def mount(workplace: measure.Workplace, nodes: int) -> str | None:
    """One volume has the bandwidth and the IOPS of those of all nodes together."""
    one = cloud_disk.Volume()
    volume = cloud_disk.Volume(SPARE_MB + nodes * NODE_MB, one.latency_us, nodes * one.mb_per_s, nodes * one.iops)
    try:
        return workplace.mounts.enter_context(cloud_disk.mounted(workplace.folder, "ext4", volume)).path
    except (measure.Skipped, measure.Failure, OSError) as why:
        print(f"bench: a library delays the syncs of the slow disk: {why}", file=sys.stderr)
        return None


def place(parent: str, nodes: int = 1) -> Place:
    """A new folder for a cluster of this size. Without the cloud disk, it is in `parent`."""
    for workplace in measure.workplaces:
        if nodes not in workplace.slow_disks:
            workplace.slow_disks[nodes] = mount(workplace, nodes)
        if path := workplace.slow_disks[nodes]:
            return Place(tempfile.mkdtemp(dir=path))

    library = measure.program("libslow_disk.so")
    if not os.path.exists(library):  # the loader would only warn
        raise measure.Failure(f"{library} is missing: build the target bench_tools")
    return Place(tempfile.mkdtemp(dir=parent), ("env", f"LD_PRELOAD={library}"))
