"""A cluster of real daemons on one machine, for tests, the chaos runs and the demo.

    cluster = Cluster(folder)              three brokers with the configurations of etc/, none started
    cluster.start()                        all, or those that are named, in that order
    cluster.wait_formed()
    cluster.leader("orders", 0).kill()     every node is a harness.Node

Each node has a loopback address of its own (127.x.y.N), so that the ports are fixed and several runs fit beside each
other. With proxied=True nodes reach each other through a proxy that can cut any direction between two of them.
"""

import itertools
import json
import os
import shutil
import socket
import struct
import subprocess
import threading
import time

import cli_choice
import harness

CLIENTS, PEERS, DIRECT, HTTP, KAFKA = 7080, 7081, 7082, 7090, 7092
PATIENT_VOTERS = "plugins.metadata_raft.election_timeout_ms=1500"
# A starved node is not taken for a failed one. The end of a process is detected at once all the same.
PATIENT = [
    f"broker.session_timeout_ms={2 * harness.EXPIRY_MS}",
    "plugins.replication_isr.replica_lag_max_ms=30s",
    PATIENT_VOTERS,
]
PIECE = 1 << 18
_hosts = itertools.cycle(range(1, 255))
_owners, _owners_lock = {}, threading.Lock()  # the last scan of socket_owner: open file -> pid


def _inode(local, remote):
    """The inode of a TCP socket, asked for by netlink (inet_diag): /proc/net/tcp takes long on a busy machine."""
    ends = struct.pack(">HH4s12x4s12x", local[1], remote[1], socket.inet_aton(local[0]), socket.inet_aton(remote[0]))
    request = struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, 0xFFFFFFFF) + ends + struct.pack("=Iq", 0, -1)
    with socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, 4) as netlink:  # NETLINK_SOCK_DIAG
        netlink.send(struct.pack("=IHHII", 16 + len(request), 20, 1, 0, 0) + request)  # SOCK_DIAG_BY_FAMILY
        answer = netlink.recv(4096)
    return struct.unpack_from("=I", answer, 84)[0] if len(answer) >= 88 else 0


def _open_files(pid):
    try:
        names = os.listdir(f"/proc/{pid}/fd")
    except OSError:  # it ends at this moment
        return

    for name in names:
        try:
            yield os.readlink(f"/proc/{pid}/fd/{name}")
        except OSError:  # it closes this file at this moment
            pass


def socket_owner(local, remote, pids):
    """The key of the process in `pids` that has the socket between these addresses, or None.

    Connections that arrive together share one scan. Many scans at once would starve the threads of a proxy, so that
    the nodes would time out and connect again."""
    inode = _inode(local, remote)
    if inode == 0:  # its owner has given up and closed it, so no scan would find it
        return None

    file = f"socket:[{inode}]"
    with _owners_lock:
        if file not in _owners:
            _owners.clear()
            _owners.update((each, pid) for pid in pids.values() for each in _open_files(pid))
        return next((key for key, pid in pids.items() if pid == _owners.get(file)), None)


def _config(name):
    return os.path.join(harness.ROOT, "etc", name)


class Network:
    """A faulty network. A cut holds data back instead of closing connections, as lost packets do: what was sent arrives
    after the cut has healed, unless one side has given up."""

    def __init__(self):
        self.changed = threading.Condition()
        self.cuts = set()  # (from, to), node ids
        self.delays = {}  # node id: seconds that each piece of data for this node takes
        self.closed = False

    def cut(self, source, target):
        """Lose everything that `source` sends to `target`."""
        with self.changed:
            self.cuts.add((source, target))

    def heal(self):
        with self.changed:
            self.cuts.clear()
            self.changed.notify_all()

    def close(self):
        with self.changed:
            self.closed = True
            self.changed.notify_all()

    def wait(self, *ways):
        """Wait until none of these directions is cut. @return False: the network is closed"""
        with self.changed:
            self.changed.wait_for(lambda: self.closed or not self.cuts.intersection(ways))
            return not self.closed


class Proxy:
    """Takes the connections of other nodes to one node, while that runs."""

    def __init__(self, network, cluster, node):
        self.network, self.cluster, self.node = network, cluster, node
        self.listener = None
        self.lock = threading.Lock()

    def open(self):
        threading.Thread(target=self._open, args=(self.node.process,), daemon=True).start()

    def _open(self, process):
        """Until the node listens, connections are refused, as they are without a proxy."""
        while process.poll() is None:
            try:
                socket.create_connection((self.node.host, DIRECT)).close()
                break
            except OSError:
                time.sleep(0.01)
        with self.lock:
            if self.node.process is not process:
                return
            listener = self.listener = socket.create_server((self.node.host, PEERS))
        self._accept(listener)

    def close(self):
        """The process has ended: from now on connections are refused."""
        with self.lock:
            if self.listener is not None:
                self.listener.shutdown(socket.SHUT_RDWR)  # wakes the thread that accepts
                self.listener.close()
                self.listener = None

    def _accept(self, listener):
        while True:
            try:
                client, address = listener.accept()
            except OSError:
                return
            threading.Thread(target=self._connect, args=(client, address), daemon=True).start()

    def _connect(self, client, address):
        source, target = self.cluster.owner(address, client.getsockname()), self.node.id
        server = None
        try:
            if self.network.wait((source, target), (target, source)):
                server = socket.create_connection((self.node.host, DIRECT))
        except OSError:
            pass
        if server is None:
            client.close()
            return
        for side in (client, server):
            side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        back = threading.Thread(target=self._pass, args=(server, client, (target, source)), daemon=True)
        back.start()
        self._pass(client, server, (source, target))
        back.join()
        client.close()
        server.close()

    def _pass(self, source, sink, way):
        try:
            data = source.recv(PIECE)
            while data and self.network.wait(way):
                if delay := self.network.delays.get(way[1]):
                    time.sleep(delay)
                sink.sendall(data)
                data = source.recv(PIECE)
        except OSError:
            pass
        self.network.wait(way)  # the end of a connection does not pass a cut either
        for side in (sink, source):
            try:
                side.shutdown(socket.SHUT_RDWR)
            except OSError:
                pass


class ClusterNode(harness.Node):
    """A node with an id and an address."""

    def __init__(self, cluster, node_id, config):
        number = next(_hosts)
        self.id = node_id
        self.host = f"127.{os.getpid() >> 8 & 255}.{os.getpid() & 255}.{number}"
        self.proxy = Proxy(cluster.network, cluster, self) if cluster.proxied else None
        self.machine = None  # machine.Machine, for tests that harm it
        super().__init__(cluster.folder, f"node{node_id}", config=config, ports=False)
        self.kafka_options = {"host": self.host, "port": KAFKA, "advertised_host": self.host}
        self.backup = os.path.join(cluster.folder, f"backup{node_id}")

    def configure(self, cluster, sets):
        listen = DIRECT if self.proxy else PEERS
        self.sets = [
            f"node.node_id={self.id}",
            f"node.cluster={','.join(cluster.listed)}",
            f"plugins.peer_grpc.host={self.host}",
            f"plugins.peer_grpc.port={listen}",
            f"plugins.peer_grpc.advertised_host={self.host}",
            f"plugins.peer_grpc.advertised_port={PEERS}",
            f"plugins.transport_grpc.host={self.host}",
            f"plugins.transport_grpc.port={CLIENTS}",
            f"plugins.transport_grpc.advertised_host={self.host}",
            f"plugins.metrics_prom.host={self.host}",
            f"plugins.metrics_prom.port={HTTP}",
            *sets,
        ]

    @property
    def server(self):
        return f"{self.host}:{CLIENTS}"

    @property
    def kafka(self):
        return f"{self.host}:{KAFKA}"

    @property
    def http(self):
        return f"{self.host}:{HTTP}"

    def start(self, wait=True):
        if self.machine:
            self.machine.starts()
        super().start(wait=False)
        if self.proxy:
            self.proxy.open()
        if wait:
            self.wait_ready()
        return self

    def _ended(self):
        status = super()._ended()
        if self.proxy:
            self.proxy.close()
        return status

    def wipe(self):
        """A new, empty disk."""
        assert self.process is None, "it runs"
        shutil.rmtree(self.data_dir)

    def back_up(self):
        """Copy the data folder. A running node is paused meanwhile, as for a snapshot."""
        shutil.rmtree(self.backup, ignore_errors=True)
        if self.process:
            self.pause()
        subprocess.run(["cp", "-a", self.data_dir, self.backup], check=True)
        if self.process:
            self.resume()

    def restore(self):
        """Put the last backup in the place of the data folder."""
        self.wipe()
        subprocess.run(["cp", "-a", self.backup, self.data_dir], check=True)


class Cluster:
    def __init__(self, folder, brokers=3, sets=(), proxied=False):
        self.folder, self.proxied, self.sets = folder, proxied, list(sets)
        self.network = Network()
        self.options = []  # of the command line, such as credentials
        self.nodes = {i: ClusterNode(self, i, _config(f"broker{min(i, 3)}.cfg")) for i in range(1, brokers + 1)}
        self.listed = [f"{node.host}:{PEERS}" for node in self.nodes.values()][:3]
        for node in self.nodes.values():
            node.configure(self, self.sets)

    def add(self, node_id, config="broker1.cfg", sets=()):
        """A further node, not started yet."""
        node = self.nodes[node_id] = ClusterNode(self, node_id, _config(config))
        node.configure(self, [*self.sets, *sets])
        return node

    def __getitem__(self, node_id):
        return self.nodes[node_id]

    def _all(self):
        """A copy, because another thread may add or remove a node."""
        return self.nodes.copy().values()

    @property
    def running(self):
        return [node for node in self._all() if node.process is not None]

    @property
    def servers(self):
        """The list of servers that a client is given."""
        return ",".join(node.server for node in self._all())

    @property
    def kafka(self):
        """The bootstrap servers for a Kafka client."""
        return ",".join(node.kafka for node in self._all())

    def start(self, *ids):
        """Start nodes at the same time, in this order."""
        started = [self.nodes[i] for i in ids or self.nodes]
        for node in started:
            node.start(wait=False)
        for node in started:
            node.wait_ready()
        return self

    def owner(self, local, remote):
        """The id of the node whose process has the socket between these addresses; 0: it has gone."""
        pids = {node.id: process.pid for node in self._all() if (process := node.process)}
        return socket_owner(local, remote, pids) or 0

    def cut(self, node_id, one_way=None):
        """Separate a node from all others. one_way="out": only what it sends is lost; "in": only what is sent to it."""
        for other in self.nodes:
            if other != node_id:
                if one_way != "in":
                    self.network.cut(node_id, other)
                if one_way != "out":
                    self.network.cut(other, node_id)

    def heal(self):
        self.network.heal()

    def ask(self, *words, server=None, timeout_ms=60000):
        """The JSON answer of a command of the command line; None: it failed."""
        command = [
            cli_choice.program(harness.CLI, words),
            *self.options,
            "--server",
            server or self.servers,
            "--timeout-ms",
            str(timeout_ms),
            "--json",
            *map(str, words),
        ]
        result = subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        return json.loads(result.stdout) if result.returncode == 0 else None

    def wait_formed(self):
        """Until the cluster says that every running node is up, and each has learned that it has joined.
        @return that description"""
        ids = {node.id for node in self.running}

        def formed():
            state = self.ask("cluster", "describe", timeout_ms=2000)
            return (
                state
                and state["controller"] > 0
                and ids <= {n["id"] for n in state["nodes"] if n["state"] == "up"}
                and state
            )

        # Before a restarted node has joined, the cluster may still describe its previous process.
        for node in self.running:
            node.wait_log("node_joined", node.first_line)
        return harness.until(f"nodes {sorted(ids)} are up", formed)

    def wait_voters(self):
        """Until every node votes. Before that, a cluster that has formed may not survive the loss of one node."""
        harness.until("all nodes vote", lambda: all(node["voter"] for node in self.wait_formed()["nodes"]))

    def partitions(self, topic):
        """Rows of `topic describe`; waits until a node answers."""
        return harness.until(
            f"a node describes {topic}", lambda: self.ask("topic", "describe", "--name", topic, timeout_ms=2000)
        )["partitions"]

    def leader(self, topic, partition):
        """The node that leads a partition; waits for one that runs."""

        def lead():
            node = self.nodes.get(self.partitions(topic)[partition]["leader"])
            return node if node and node.process else None

        return harness.until(f"{topic}-{partition} has a leader", lead)

    def wait_in_sync(self, topic):
        """Until every partition has a leader and all its replicas are in sync."""

        def in_sync():
            rows = self.partitions(topic)
            return all(row["leader"] > 0 and set(row["isr"]) == set(row["replicas"]) for row in rows) and rows

        return harness.until(f"all replicas of {topic} are in sync", in_sync)

    def different_replicas(self, topic, partitions):
        """Partitions whose stored batches are not the same bytes on every node that has them. All nodes must have
        stopped."""
        different = []
        for partition in range(partitions):
            logs = {}
            for node in self.nodes.values():
                if os.path.isdir(node.partition_dir(topic, partition)):
                    logs[node.id] = b"".join(harness.read(path) for path in node.segments(topic, partition))
            if len(set(logs.values())) != 1:
                different.append(f"{topic}-{partition}: {({i: len(log) for i, log in logs.items()})} bytes")
        return different

    def close(self):
        """End every process. Data and logs stay."""
        for node in self.running:
            node.kill()
        self.network.close()


class Standalone(Cluster):
    """A node of etc/standalone.cfg, for the loads and faults that take a cluster."""

    def __init__(self, folder, sets=()):
        super().__init__(folder, brokers=0, sets=sets)
        node = self.add(1, "standalone.cfg")
        node.sets = [each for each in node.sets if not each.startswith(("node.cluster=", "plugins.peer_grpc."))]

    def wait_voters(self):
        """It serves as soon as it has started."""


class ClusterCase(harness.TestCase):
    def cluster(self, sets=(), patient=True, **kwargs):
        """A cluster that is not started yet. patient=False: with the default timeouts, for tests that pause nodes or
        cut them off."""
        cluster = Cluster(self.folder, sets=[*(PATIENT if patient else []), *sets], **kwargs)
        self.nodes = cluster.nodes.values()  # a view: nodes that are added later are in it
        self.addCleanup(cluster.network.close)
        return cluster
