"""Control nodes through `streamit dev --interactive`, which has their processes and their folder."""

from __future__ import annotations

import atexit
import contextlib
import json
import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Union

Value = Union[str, int, float, bool, Path, Sequence[str]]
Options = Mapping[str, Value]

CLI = Path(__file__).resolve().parent / "bin/streamit"
POLL_INTERVAL_S = 0.005
LOG_LINES_IN_REPORT = 50

open_clusters: list[Cluster] = []


def to_argument(value: Value) -> str:
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, (list, tuple)):
        return ",".join(value)
    return str(value)


class Error(RuntimeError):
    """A node or a command failed, or a wait timed out. The text includes the message of the node or command."""


class Node:
    """One node of a `Cluster`. It keeps its ports and its data across restarts."""

    node_id: int
    """The broker ID that Kafka clients see, from 1."""
    bootstrap_servers: str
    """HOST:PORT for Kafka clients."""
    grpc_server: str
    """HOST:PORT for the `streamit` command and other gRPC clients."""
    http_url: str
    """The address of the web console, without a final slash."""
    schema_registry_url: str
    """The address of the schema registry, for `schema.registry.url`."""
    records_url: str
    """The address for records over HTTP: append /topics/NAME."""
    data_dir: Path
    """The node's data, in the temporary folder of the cluster."""

    def __init__(self, cluster: Cluster, described: Mapping[str, Any]) -> None:
        self._cluster = cluster
        self._log = Path(described["log"])

        self.node_id = described["id"]
        self.bootstrap_servers = described["kafka"]
        self.grpc_server = described["grpc"]
        self.http_url = described["console"]
        self.schema_registry_url = described["registry"]
        self.records_url = described["http"]
        self.data_dir = Path(described["data_dir"])

    def __repr__(self) -> str:
        return f"<streamit.Node {self.node_id} at {self.bootstrap_servers}>"

    @property
    def running(self) -> bool:
        """Whether the process runs."""
        return self._cluster._request("status")["nodes"][self.node_id - 1]["pid"] is not None

    def start(self) -> None:
        """Start the node unless it runs, and wait until it accepts connections. Raises `Error` if it fails.

        If all nodes then run, also wait until they are in sync, so that the test can kill the next one.
        """
        self._cluster._request(f"start {self.node_id}")

    def kill(self) -> None:
        """Kill the node with SIGKILL if it runs, and wait until it has ended."""
        self._cluster._request(f"kill {self.node_id}")

    def stop(self) -> None:
        """Shut the node down gracefully if it runs, and wait until it has ended. Raises `Error` if it fails."""
        self._cluster._request(f"stop {self.node_id}")

    def log(self) -> str:
        """Return what the node has logged in all its runs."""
        return self._log.read_text(encoding="utf-8", errors="replace")

    def cli(self, *arguments: Value, input: str = "") -> str:
        """Run the `streamit` command against this node, and return its output. Raises `Error` if it fails."""
        return self._cluster._run_cli(self.grpc_server, arguments, input)


class Cluster:
    """Start `size` nodes on free ports of localhost, and wait until they are ready. Raises `Error` if one fails.

    `options` apply to all nodes, like `streamit dev --set`: {"broker.default_partitions": 6}. An option of a plugin
    loads that plugin, and a port applies only to the first node. With `users`, as {name: password}, clients must log
    in. The first user is a superuser, which `cli` uses; the others have no rights until they get rules.

    `timeout_s` limits each wait and each command. Any thread may create and use a cluster. It lasts until `close`, the
    end of its `with` block, or the end of this process. An exception in that block prints the nodes' logs to stderr.
    """

    nodes: list[Node]
    """The nodes in the order of their IDs: node 1 is nodes[0]."""
    bootstrap_servers: str
    """The addresses of all nodes for Kafka clients, separated by commas."""
    schema_registry_url: str
    """The addresses of the schema registry on all nodes, separated by commas."""
    folder: Path
    """The temporary folder with the configuration, log and data of each node."""

    def __init__(
        self,
        size: int = 3,
        *,
        options: Options | None = None,
        users: Mapping[str, str] | None = None,
        timeout_s: float = 60,
    ) -> None:
        if size < 1:
            raise ValueError(f"a cluster needs at least one node, not {size}")

        command = [str(CLI), "dev", "--interactive", "--json", "--kafka-port=0", f"--nodes={size}"]
        command += [f"--timeout-ms={round(timeout_s * 1000)}"]
        command += [f"--set={name}={to_argument(value)}" for name, value in (options or {}).items()]

        # Other users of the machine can read arguments.
        passwords = {f"PASSWORD_{i}": password for i, password in enumerate((users or {}).values())}
        command += [f"--user={name}:env:{variable}" for name, variable in zip(users or {}, passwords)]

        self._timeout_s = timeout_s
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._lines_sent = 0
        self._resources = contextlib.ExitStack()
        atexit.register(self.close)

        try:
            state = self._spawn(command, passwords)
        except BaseException:
            self.close()
            raise

        self.nodes = [Node(self, described) for described in state["nodes"]]
        self.bootstrap_servers = state["bootstrap_servers"]
        self.schema_registry_url = ",".join(node.schema_registry_url for node in self.nodes)
        self.folder = Path(state["folder"])
        self._environment = {"HOME": state["folder"], **state["environment"]}

        open_clusters.append(self)
        self._resources.callback(open_clusters.remove, self)

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, kind: object, exception: BaseException | None, traceback: object) -> None:
        with contextlib.closing(self):
            if exception is not None and not isinstance(exception, (GeneratorExit, KeyboardInterrupt, SystemExit)):
                for title, text in self._log_tails():
                    print(f"{title}:\n{text}", file=sys.stderr)

    def start(self) -> None:
        """Start the nodes that do not run, and wait until all are in sync. Raises `Error` if one fails."""
        self._request("start")

    def close(self) -> None:
        """Kill the nodes, and delete the folder. Does nothing if called again, or in a forked child."""
        if os.getpid() != self._pid:
            return

        atexit.unregister(self.close)
        with self._lock:
            self._resources.close()

    def leader(self, topic: str, partition: int = 0) -> Node:
        """Wait until a running node leads the partition, and return that node. Raises `Error` at the timeout."""
        deadline = time.monotonic() + self._timeout_s
        while True:
            try:
                described = json.loads(self.cli("topic", "describe", f"--name={topic}", "--json"))
            except Error as error:
                # A topic that a client has just created may not have reached every node.
                reason = str(error)
            else:
                leaders = {entry["partition"]: entry["leader"] for entry in described["partitions"]}
                reason = f"the leaders by partition are {leaders}"
                for node in self.nodes:
                    if node.node_id == leaders.get(partition) and node.running:
                        return node

            if time.monotonic() >= deadline:
                raise Error(f"partition {partition} of {topic} had no leader for {self._timeout_s} s: {reason}")
            time.sleep(POLL_INTERVAL_S)

    def cli(self, *arguments: Value, input: str = "") -> str:
        """Run the `streamit` command against the cluster, and return its output. Raises `Error` if it fails."""
        servers = [node.grpc_server for node in self.nodes if node.running]
        if not servers:
            raise Error("no node is running")
        return self._run_cli(",".join(servers), arguments, input)

    def _run_cli(self, servers: str, values: Sequence[Value], input: str) -> str:
        arguments = [to_argument(value) for value in values]
        try:
            done = subprocess.run(
                [str(CLI), "--server", servers, *arguments],
                input=input,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                env=self._environment,
                timeout=self._timeout_s,
            )
        except subprocess.TimeoutExpired as error:
            raise Error(str(error)) from None

        if done.returncode != 0:
            raise Error(f"streamit {' '.join(arguments)}: {done.stderr.strip() or done.stdout.strip()}")
        return done.stdout

    def _spawn(self, command: list[str], variables: Mapping[str, str]) -> Any:
        """Run `streamit dev`, and return its description of the ready nodes."""
        self._errors = self._resources.enter_context(tempfile.TemporaryFile("a+b", buffering=0))

        # The caller's proxies, libraries and credentials are not meant for the nodes, nor is its Ctrl-C.
        process = subprocess.Popen(
            command,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=self._errors,
            env={"TMPDIR": tempfile.gettempdir(), **variables},
            start_new_session=True,
        )
        assert process.stdin and process.stdout
        self._commands, self._responses = process.stdin, process.stdout

        # These run in reverse order. Closing the input is not enough, because a forked child can keep it open.
        self._resources.callback(process.communicate)
        self._resources.callback(process.terminate)

        line = self._responses.readline()
        if not line:
            raise Error(self._read_errors() or f"streamit dev ended with status {process.wait()}")
        return json.loads(line)

    def _request(self, command: str) -> Any:
        """Send a command, and return the description of the nodes after it."""
        with self._lock:
            try:
                self._errors.truncate(0)
                os.write(self._commands.fileno(), f"{command}\n".encode())
                self._lines_sent += 1

                # A request that was interrupted, as by Ctrl-C, has left its response here.
                state = {"line": 0}
                while state["line"] < self._lines_sent:
                    state = json.loads(self._responses.readline())
            except (OSError, ValueError) as cause:
                raise Error("the cluster is closed") from cause

            if "error" in state:
                raise Error(self._read_errors())
            return state

    def _read_errors(self) -> str:
        self._errors.seek(0)
        return self._errors.read().decode(errors="replace").strip().removeprefix("error: ")

    def _log_tails(self) -> list[tuple[str, str]]:
        """Return a title and the last lines of each log that still exists."""
        tails = []
        for node in self.nodes:
            with contextlib.suppress(OSError):
                lines = node.log().splitlines()[-LOG_LINES_IN_REPORT:]
                tails.append((f"End of the log of node {node.node_id} at {node.bootstrap_servers}", "\n".join(lines)))
        return tails
