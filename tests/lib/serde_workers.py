"""Finds the processes in which a node decodes records."""

import contextlib
import glob

import harness


def workers(node):
    found = []
    for path in glob.glob(f"/proc/{node.process.pid}/task/*/children"):
        with contextlib.suppress(OSError):  # the thread or the child has ended
            pids = harness.read(path).split()
            found += [int(pid) for pid in pids if harness.read(f"/proc/{int(pid)}/comm") == b"serde_worker\n"]
    return found
