"""Runs a command in namespaces of its own, with no network but the loopback device: a test of Kafka dials an outside
address. As a program, this file is the part inside: `isolation.py FOLDER COMMAND...`."""

import os
import socket
import subprocess
import sys

AS_ROOT = [] if os.geteuid() == 0 else ["--map-root-user"]
UNSHARE = ["unshare", *AS_ROOT, "--net", "--uts", "--pid", "--mount-proc", "--kill-child"]


def command(scratch, *inner):
    """The command line that runs `inner` in the folder `scratch`, which is an empty tmpfs there. All its processes end
    with it, and with the thread that starts it."""
    return ["setpriv", "--pdeathsig", "KILL", *UNSHARE, sys.executable, os.path.abspath(__file__), scratch, *inner]


def enter(scratch, *inner):
    others = [name for _, name in socket.if_nameindex() if name != "lo"]
    if others:
        sys.exit(f"refused: Kafka's tests need a network with only the loopback device; this has {', '.join(others)}")
    if os.getpid() != 1:
        sys.exit("refused: Kafka's tests need namespaces of their own; start them with run.py")

    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    socket.sethostname("localhost")  # Java looks up the address of the host's name
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=16g", "tmpfs", scratch], check=True)
    os.chdir(scratch)
    os.execvp(inner[0], inner)


if __name__ == "__main__":
    enter(*sys.argv[1:])
