"""The slow disk of the benchmarks: the cloud disk where the machine allows it, and otherwise a library that makes each
sync 2 ms longer."""

import dataclasses
import functools
import os
import tempfile

import measure  # first: it sets the path

import cloud_disk

VOLUME = cloud_disk.Volume(megabytes=6000)  # memory is taken only for what is written


@dataclasses.dataclass(frozen=True)
class Place:
    folder: str
    prefix: tuple[str, ...] = ()  # what stands before a command that uses the folder


@functools.cache
def _volume(workplace: measure.Workplace) -> str:
    return workplace.mounts.enter_context(cloud_disk.mounted(workplace.folder, "ext4", VOLUME)).path


def place(parent: str) -> Place:
    """A new folder. All those of a run share one cloud disk; without that, it is in `parent`."""
    if measure.workplaces and measure.has_cloud_disk():
        return Place(tempfile.mkdtemp(dir=_volume(measure.workplaces[-1])))

    library = measure.program("libslow_disk.so")
    if not os.path.exists(library):  # the loader would only warn
        raise measure.Failure(f"{library} is missing: build the target bench_tools")
    return Place(tempfile.mkdtemp(dir=parent), ("env", f"LD_PRELOAD={library}"))
