"""The process that has the nodes and the temporary folder of one cluster: _supervisor.py PARENT_PID FOLDER.

A test that is killed cannot clean up, so this process does. It runs in a session of its own, where signals for the
test's process group do not reach it. It ends when its parent ends or shuts down the socket that is its standard input.

Each request is a JSON message [sequence, operation, node ID, argument]. The response is [sequence, exit status, error].
The exit status is null while the node runs.
"""

from __future__ import annotations

import ctypes
import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys

PR_SET_PDEATHSIG = 1
PARENT_CHECK_INTERVAL_S = 0.1
REQUEST_BYTES_MAX = 1 << 18


def spawn(command: list[str], environment: dict[str, str], log: str) -> subprocess.Popen[bytes]:
    """Start a node that the kernel kills if this process is killed."""
    prctl = ctypes.CDLL(None).prctl
    with open(log, "ab") as file:
        return subprocess.Popen(
            command,
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=file,
            stderr=file,
            preexec_fn=lambda: prctl(PR_SET_PDEATHSIG, int(signal.SIGKILL)),
        )


def serve(channel: socket.socket, parent: int, nodes: dict[int, subprocess.Popen[bytes]]) -> None:
    # The end of the socket is not enough: a forked child of the parent can keep it open.
    while os.getppid() == parent:
        readable, _, _ = select.select([channel], [], [], PARENT_CHECK_INTERVAL_S)
        if not readable:
            continue

        request = channel.recv(REQUEST_BYTES_MAX)
        if not request:
            return

        sequence, operation, node_id, argument = json.loads(request)
        is_running = node_id in nodes and nodes[node_id].poll() is None
        try:
            if operation == "start" and not is_running:
                nodes[node_id] = spawn(*argument)
            elif operation == "signal":
                nodes[node_id].send_signal(argument)
            response = [sequence, nodes[node_id].poll(), None]
        except OSError as error:
            response = [sequence, None, str(error)]

        channel.send(json.dumps(response).encode())


def main(parent: int, folder: str) -> None:
    channel = socket.socket(fileno=0)
    nodes: dict[int, subprocess.Popen[bytes]] = {}

    # The handler raises no exception, which could interrupt the cleanup.
    for number in (signal.SIGHUP, signal.SIGINT, signal.SIGTERM):
        signal.signal(number, lambda *_: channel.shutdown(socket.SHUT_RD))

    os.mkdir(folder, 0o700)
    try:
        channel.send(b"ready")
        serve(channel, parent, nodes)
    except ConnectionError:
        pass  # The parent ended during a request.
    finally:
        for node in nodes.values():
            node.kill()
            node.wait()
        shutil.rmtree(folder)


if __name__ == "__main__":
    main(int(sys.argv[1]), sys.argv[2])
