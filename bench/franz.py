"""Builds and drives loads/application.go: producers and a group of consumers with franz-go, at a fixed rate."""

import os
import shutil
import subprocess
import time
from typing import Any, ContextManager

import measure
import peers

import packages  # in the path since measure was imported

CLIENT = "github.com/twmb/franz-go@v1.22.6"
PRODUCERS = 4

Client = subprocess.Popen[bytes]


def build_client() -> str:
    source = os.path.join(measure.HERE, "loads", "application.go")
    folder = packages.install(
        "application",
        ["go", "mod", "init", "application"],
        ["cp", source, "."],
        ["go", "get", CLIENT],
        ["go", "mod", "tidy"],
    )
    shutil.copy(source, folder)
    subprocess.run(["go", "build", "-buildvcs=false"], cwd=folder, env={**os.environ, "CGO_ENABLED": "0"}, check=True)
    return os.path.join(folder, "application")


def running_client(
    program: str, servers: peers.Servers, topic: str, partitions: int, rate: int, size: int, producers: int = PRODUCERS
) -> ContextManager[Client]:
    """A context with the client. measure.ask returns the latencies since its last call. After the block, the client
    checks that every record has arrived."""
    ca: Any = servers.ca  # the class has only None, and a subclass may set it
    env = {**os.environ, "APPLICATION_TLS_CA": ca.file if ca else ""}
    return measure.conversation([program, servers.bootstrap, topic, partitions, rate, size, producers], env)


def one_round(servers: peers.Servers, client: Client, sleep_s: float = 1, command: str = "") -> dict[str, Any]:
    def cpu_s() -> dict[str, float]:
        return {
            "cores": servers.cpu_s(),
            "compiler_cores": servers.compiler_s(),
            "client_cores": measure.cpu_s(client.pid),
        }

    before, begin = cpu_s(), time.monotonic()
    measure.ask(client)
    time.sleep(sleep_s)
    values = measure.ask(client, command)
    after, seconds = cpu_s(), time.monotonic() - begin
    return {**values, "seconds": seconds, **{name: (after[name] - before[name]) / seconds for name in before}}
