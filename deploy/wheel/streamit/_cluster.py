"""Configure nodes, and wait for them. Their processes belong to _supervisor.py."""

from __future__ import annotations

import atexit
import contextlib
import http.client
import json
import os
import shutil
import signal
import socket
import stat
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Union

Options = Mapping[str, Union[str, int, bool, Path]]

PACKAGE = Path(__file__).resolve().parent
CLI = PACKAGE / "bin/streamit"
HOST = "127.0.0.1"
POLL_INTERVAL_S = 0.005
RESPONSE_BYTES_MAX = 1 << 16
LOG_LINES_IN_ERROR = 10

# The members of a Node report these.
RESERVED_OPTIONS = (
    "node.node_id",
    "node.data_dir",
    "plugins.transport_kafka.port",
    "plugins.transport_grpc.port",
    "plugins.metrics_prom.port",
    "plugins.peer_grpc.port",
)

CONFIG = """\
node: {{ node_id = {node_id}; {cluster} }};
broker: {{ assignment = "coordinator_sticky"; auto_create_topics = true; auto_create_kafka_only = true; }};
plugins: {{
  storage_mmap: {{ }};
  storage_memory: {{ }};
  coordinator_sticky: {{ }};
  coordinator_range: {{ }};
  validator_json: {{ }};
  {replication}
  transport_grpc: {{ host = "{host}"; port = {grpc}; }};
  transport_kafka: {{ host = "{host}"; port = {kafka}; }};
  metrics_prom: {{ host = "{host}"; port = {http}; }};
}};
"""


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
    data_dir: Path
    """The node's data, in the temporary folder of the cluster."""

    def __init__(self, cluster: Cluster, node_id: int) -> None:
        self._cluster = cluster
        self._ports = {name: cluster._reserve_port() for name in ("kafka", "grpc", "http", "peer")}
        self._log = cluster.folder / f"node{node_id}.log"

        self.node_id = node_id
        self.bootstrap_servers = f"{HOST}:{self._ports['kafka']}"
        self.grpc_server = f"{HOST}:{self._ports['grpc']}"
        self.http_url = f"http://{HOST}:{self._ports['http']}"
        self.data_dir = cluster.folder / f"node{node_id}"

    def __repr__(self) -> str:
        return f"<streamit.Node {self.node_id} at {self.bootstrap_servers}>"

    @property
    def running(self) -> bool:
        """Whether the process runs."""
        return self._cluster._request("poll", self.node_id) is None

    def start(self) -> None:
        """Start the node unless it runs, and wait until it accepts connections. Raises `Error` if it fails.

        If all nodes then run, also wait until they are in sync, so that the test can kill the next one.
        """
        self._spawn()
        self._wait(self._accepts_connections)

        if all(node.running for node in self._cluster.nodes):
            self._cluster._wait_in_sync()

    def kill(self) -> None:
        """Kill the node with SIGKILL if it runs, and wait until it has ended."""
        self._end(signal.SIGKILL)

    def stop(self) -> None:
        """Shut the node down gracefully if it runs, and wait until it has ended."""
        self._end(signal.SIGTERM)

    def log(self) -> str:
        """Return what the node has logged in all its runs."""
        return self._log.read_text(encoding="utf-8", errors="replace")

    def cli(self, *arguments: str, input: str = "") -> str:
        """Run the `streamit` command against this node, and return its output. Raises `Error` if it fails."""
        return self._cluster._run_cli(self.grpc_server, arguments, input)

    def _config(self) -> str:
        cluster = ""
        replication = "metadata_local: { }; replication_none: { };"
        if len(self._cluster.nodes) > 1:
            peers = [f"{HOST}:{node._ports['peer']}" for node in self._cluster.nodes]
            cluster = f"cluster = {json.dumps(peers)};"
            replication = "metadata_raft: { }; replication_isr: { }; "
            replication += f'peer_grpc: {{ host = "{HOST}"; port = {self._ports["peer"]}; }};'

        return CONFIG.format(node_id=self.node_id, host=HOST, cluster=cluster, replication=replication, **self._ports)

    def _spawn(self) -> None:
        command = [str(PACKAGE / "bin/streamitd"), "--log-format", "text", "--config", f"{self.data_dir}.cfg"]
        for name, value in {"node.data_dir": str(self.data_dir), **self._cluster._options}.items():
            text = str(value) if isinstance(value, (str, Path)) else json.dumps(value)
            command += ["--set", f"{name}={text}"]

        self._cluster._request("start", self.node_id, [command, self._cluster._environment(), str(self._log)])

    def _end(self, number: int) -> None:
        self._cluster._request("signal", self.node_id, number)
        if not self._cluster._until(lambda: not self.running):
            raise self._error("did not stop in time")

    def _error(self, what: str) -> Error:
        lines = self.log().splitlines()[-LOG_LINES_IN_ERROR:]
        return Error("\n".join([f"node {self.node_id} {what}:", *lines]))

    def _wait(self, condition: Callable[[], bool]) -> None:
        if not self._cluster._until(lambda: not self.running or condition()):
            raise self._error(f"was not ready after {self._cluster._timeout_s} s")
        if not self.running:
            raise self._error(f"ended with status {self._cluster._request('poll', self.node_id)}")

    def _health(self) -> Any:
        """The response of /in-sync, or {}. urllib would send the request to a proxy that the environment names."""
        connection = http.client.HTTPConnection(HOST, self._ports["http"], timeout=self._cluster._timeout_s)
        try:
            connection.request("GET", "/in-sync")
            return json.load(connection.getresponse())
        except (OSError, ValueError, http.client.HTTPException):
            return {}
        finally:
            connection.close()

    def _accepts_connections(self) -> bool:
        return bool(self._health().get("state") == "ready")

    def _is_in_sync(self) -> bool:
        return self._health().get("status") in ("ready", "degraded")

    def _sees_all_nodes(self) -> bool:
        """Until this holds, a new topic can get too few replicas, or the loss of one node can stop the cluster."""
        try:
            nodes = json.loads(self.cli("cluster", "--json"))["nodes"]
        except Error:
            return False

        up = sum(node["state"] == "up" for node in nodes)
        voters = sum(node["voter"] for node in nodes)
        voters_max = int(self._cluster._options.get("plugins.metadata_raft.voters_max", 3))
        odd_count = up if up % 2 == 1 else up - 1
        has_voters = voters >= min(voters_max, odd_count)
        return bool(up == len(self._cluster.nodes) and has_voters)


class Cluster:
    """Start `size` nodes on free ports of 127.0.0.1, and wait until they are ready. Raises `Error` if one fails.

    `options` apply to all nodes, like `streamitd --set`: {"broker.default_partitions": 6}. `timeout_s` limits each wait
    and each command. Any thread may create and use a cluster. It lasts until `close`, the end of its `with` block, or
    the end of this process.
    """

    nodes: list[Node]
    """The nodes in the order of their IDs: node 1 is nodes[0]."""
    bootstrap_servers: str
    """The addresses of all nodes for Kafka clients, separated by commas."""
    folder: Path
    """The temporary folder with the configuration, log and data of each node."""

    def __init__(self, size: int = 3, *, options: Options | None = None, timeout_s: float = 60) -> None:
        if size < 1:
            raise ValueError(f"a cluster needs at least one node, not {size}")
        for name in options or {}:
            if name in RESERVED_OPTIONS:
                raise ValueError(f"{name} cannot be set: the cluster chooses the ID, folder and ports of each node")

        self.folder = Path(tempfile.gettempdir(), f"streamit-{os.urandom(8).hex()}")
        self._timeout_s = timeout_s
        self._pid = os.getpid()
        self._lock = threading.Lock()
        self._sequence = 0
        self._resources = contextlib.ExitStack()
        atexit.register(self.close)

        try:
            self._start_supervisor()
            self._options: Options = {"node.plugin_dir": str(self._plugin_dir()), **(options or {})}
            self.nodes = [Node(self, node_id) for node_id in range(1, size + 1)]
            self.bootstrap_servers = ",".join(node.bootstrap_servers for node in self.nodes)

            for node in self.nodes:
                node.data_dir.with_suffix(".cfg").write_text(node._config(), encoding="ascii")
            self.start()
        except BaseException:
            self.close()
            raise

    def __enter__(self) -> Cluster:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def start(self) -> None:
        """Start the nodes that do not run, and wait until all are in sync. Raises `Error` if one fails."""
        for node in self.nodes:
            node._spawn()

        # This does not depend on other nodes, so the error names the node that failed.
        for node in self.nodes:
            node._wait(node._accepts_connections)

        self._wait_in_sync()

    def close(self) -> None:
        """Kill the nodes, and delete the folder. Does nothing if called again, or in a forked child."""
        if os.getpid() != self._pid:
            return

        atexit.unregister(self.close)
        with self._lock:
            self._resources.close()

    def leader(self, topic: str, partition: int = 0) -> Node:
        """Wait until a running node leads the partition, and return that node. Raises `Error` at the timeout."""
        reason = ""

        def find() -> Node | None:
            nonlocal reason
            try:
                described = json.loads(self.cli("describe-topic", "--name", topic, "--json"))
            except Error as error:
                # A topic that a client has just created may not have reached every node.
                reason = str(error)
                return None

            leaders = {entry["partition"]: entry["leader"] for entry in described["partitions"]}
            reason = f"the leaders by partition are {leaders}"
            return next((node for node in self.nodes if node.node_id == leaders.get(partition) and node.running), None)

        node: Node | None = self._until(find)
        if node is None:
            raise Error(f"partition {partition} of {topic} had no leader for {self._timeout_s} s: {reason}")
        return node

    def cli(self, *arguments: str, input: str = "") -> str:
        """Run the `streamit` command against the cluster, and return its output. Raises `Error` if it fails."""
        servers = [node.grpc_server for node in self.nodes if node.running]
        if not servers:
            raise Error("no node is running")
        return self._run_cli(",".join(servers), arguments, input)

    def _environment(self) -> dict[str, str]:
        """The caller's proxies, libraries, credentials and profiles are not meant for these programs."""
        return {"HOME": str(self.folder), "LD_LIBRARY_PATH": str(PACKAGE / "lib")}

    def _run_cli(self, servers: str, arguments: tuple[str, ...], input: str) -> str:
        try:
            done = subprocess.run(
                [str(CLI), "--server", servers, *arguments],
                input=input,
                capture_output=True,
                encoding="utf-8",
                errors="replace",
                env=self._environment(),
                timeout=self._timeout_s,
            )
        except subprocess.TimeoutExpired as error:
            raise Error(str(error)) from None

        if done.returncode != 0:
            raise Error(f"streamit {' '.join(arguments)}: {done.stderr.strip() or done.stdout.strip()}")
        return done.stdout

    def _start_supervisor(self) -> None:
        self._channel, remote = socket.socketpair(type=socket.SOCK_SEQPACKET)
        self._resources.enter_context(self._channel)

        # socket.setdefaulttimeout must not apply.
        self._channel.setblocking(True)
        remote.setblocking(True)

        command = [sys.executable, "-I", "-S", str(PACKAGE / "_supervisor.py"), str(self._pid), str(self.folder)]
        with remote:
            supervisor = subprocess.Popen(command, stdin=remote.fileno(), start_new_session=True)

        # These run in reverse order. The folder is left only if the supervisor was killed.
        self._resources.callback(shutil.rmtree, self.folder, ignore_errors=True)
        self._resources.callback(supervisor.wait)
        self._resources.callback(self._channel.shutdown, socket.SHUT_RDWR)

        if not self._channel.recv(RESPONSE_BYTES_MAX):
            raise Error("the supervisor of the nodes did not start: see its message on stderr")

    def _request(self, operation: str, node_id: int, argument: object = None) -> int | None:
        """Send a request to the supervisor. Returns the node's exit status, or None if it runs."""
        status: int | None
        with self._lock:
            self._sequence += 1
            try:
                self._channel.send(json.dumps([self._sequence, operation, node_id, argument]).encode())

                # A request that was interrupted, as by Ctrl-C, has left its response here.
                sequence = None
                while sequence != self._sequence:
                    sequence, status, error = json.loads(self._channel.recv(RESPONSE_BYTES_MAX))
            except (OSError, ValueError) as cause:
                raise Error("the cluster is closed") from cause

        if error is not None:
            raise Error(f"node {node_id}: {error}")
        return status

    def _reserve_port(self) -> int:
        """A bound socket keeps a port from other programs while its node is down. The node can still listen on it."""
        holder = self._resources.enter_context(socket.socket())
        holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        holder.bind((HOST, 0))
        return int(holder.getsockname()[1])

    def _plugin_dir(self) -> Path:
        """A node refuses plugins that others can write, as pip installs them under the umask 002. Copy those."""
        installed = PACKAGE / "lib/streamit"
        plugins = list(installed.iterdir())
        if not any(path.stat().st_mode & (stat.S_IWGRP | stat.S_IWOTH) for path in [installed, *plugins]):
            return installed

        private = self.folder / "plugins"
        private.mkdir(0o700)
        for plugin in plugins:
            shutil.copyfile(plugin, private / plugin.name).chmod(0o500)
        return private

    def _wait_in_sync(self) -> None:
        for node in self.nodes:
            node._wait(node._is_in_sync)

        if len(self.nodes) > 1:
            for node in self.nodes:
                node._wait(node._sees_all_nodes)

    def _until(self, condition: Callable[[], Any]) -> Any:
        """Return the first true result of `condition`, or its last result at the timeout."""
        deadline = time.monotonic() + self._timeout_s
        while not (result := condition()) and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL_S)
        return result
