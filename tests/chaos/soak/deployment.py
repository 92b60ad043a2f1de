"""Six nodes in three zones, a standby and its mirror, and a remote site; and the events that happen to them."""

import errno
import itertools
import os
import shutil
import ssl
import subprocess
import threading
import time

import certificates
import checks
import cluster
import harness
import kafka_wire
import links
import machine
import mirrors
import mixed_load
import receiver
from kafka_wire import Error

ZONES = "abc"
OUTAGE_S = checks.STALL_S + 5  # a client that only waits for the end of a fault must fail the test
REPAIR_AFTER_S = 2 * OUTAGE_S
POWER_CUTS = 2  # in one event, so that the second meets nodes that have just recovered
POWERED_S = 5, 35  # the range of the time before each; a segment lasts 30 s
USER, PASSWORD = "app", "password-of-the-soak-test"
SHARED_TOPIC = "shared"  # keeps the state of short-lived producers and groups until that expires
GATEWAY_TOPIC = "gateways"  # gets the records of HTTP, MQTT and the site

REGISTRY_PORT, RECORDS_PORT, MQTT_PORT = 7085, 7086, 7083
GATEWAYS = """
  schema_registry: { };
  http_records: { };
  mqtt: { };
  registry_http: { file = "transport_http.so"; handler = "schema_registry"; };
  transport_http: { handler = "http_records"; };
  transport_tcp: { protocol = "mqtt"; };
"""
GATEWAY_PORTS = {"registry_http": REGISTRY_PORT, "transport_http": RECORDS_PORT, "transport_tcp": MQTT_PORT}

# All other options have their defaults.
RETENTION = [
    "broker.retention_ms=4m",
    "broker.local_retention_ms=10s",
    "broker.segment_ms=30s",
    "broker.retention_check_interval_ms=10s",
    "broker.max_compaction_lag_ms=1m",
    "broker.remote_delete_delay_ms=20s",
    "broker.offsets_retention_ms=2m",
    "broker.offsets_keep_expired=false",  # they would fill their share of memory only after days
    "broker.transactional_id_expiration_ms=2m",
    "broker.producer_id_expiration_ms=3m",
    "plugins.auth_acl.token_lifetime_ms=3m",
    "node.audit_log_bytes_max=256k",
]
METADATA_RETENTION = "plugins.metadata_raft.snapshot_log_entries=1024"


class Deployment:
    """Only the main thread starts and stops processes."""

    def __init__(self, folder, rng):
        self.folder, self.rng = folder, rng
        self.ca = certificates.Authority(os.path.join(folder, "ca"))
        self.tls = self.ca.context()
        self.password_file = self._write("password", PASSWORD)
        self.store = os.path.join(folder, "store")
        self.mirror = None
        self.links = links.Links()
        self.zone_cut_off = None
        self.has_power, self.power_cuts = True, 0
        self.listens = threading.Event()  # clear from a power cut until the nodes have started
        self.listens.set()
        self.receiver = receiver.Receiver(lambda _: 503)  # until its reader has started

        self.cluster = cluster.Cluster(folder, brokers=6, sets=[METADATA_RETENTION], proxied=True)
        self.cluster.options = self.login("admin")
        self.steady = self.cluster[1]  # only cut_power restarts it
        self.zones = {}  # by node id
        for node, zone in zip(self.cluster.nodes.values(), itertools.cycle(ZONES)):
            self._place(node, zone)

        self.standby = harness.Node(folder, "standby")
        self._configure(self.standby, self.ca.node(1000, "localhost,127.0.0.1"))

        self.site = harness.Node(folder, "site", config=os.path.join(harness.ROOT, "etc", "site.cfg"))

    def _write(self, name, text):
        path = os.path.join(self.folder, name)
        with open(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "w", encoding="utf-8") as file:
            file.write(text)
        return path

    def _configure(self, node, pair, *listeners):
        auth = f'auth_acl: {{ superusers = [ "admin" ]; superuser_password_file = "{self.password_file}"; }};'
        shared = harness.with_plugins(self.folder, auth, node.config)
        node.config = shutil.move(shared, os.path.join(self.folder, f"{node.name}.cfg"))

        node.sets += [*RETENTION, "broker.auth=auth_acl"]
        node.sets += self.ca.sets("transport_grpc", "transport_kafka", "metrics_prom", *listeners, pair=pair)
        node.https = self.tls

    def _place(self, node, zone):
        forwarder = receiver.plugin(self.receiver.url, GATEWAY_TOPIC)
        node.config = harness.with_store(self.folder, node.config)
        node.config = harness.with_plugins(self.folder, GATEWAYS + forwarder, node.config)
        for listener, port in GATEWAY_PORTS.items():
            node.sets += [f"plugins.{listener}.host={node.host}", f"plugins.{listener}.port={port}"]
        self._configure(node, self.ca.node(node.id, node.host), "peer_grpc", *GATEWAY_PORTS)
        node.sets += [f"broker.rack={zone}", f"broker.repair_after_ms={REPAIR_AFTER_S}s"]

        self.zones[node.id] = zone
        node.proxy = links.Proxy(self.links, node, zone)

        node.prefix = machine.Machine(node, self.folder).layer.prefix(journal=False)

    # ---- access

    def login(self, user):
        return ["--tls-ca", self.ca.file, "--user", user, "--password-file", self.password_file]

    def kafka_login(self):
        return {
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": self.ca.file,
            "sasl.mechanism": "PLAIN",
            "sasl.username": USER,
            "sasl.password": PASSWORD,
        }

    def _kafka_properties(self):
        """The path of a file with `kafka_login`."""
        return self._write("kafka.properties", "".join(f"{key}={value}\n" for key, value in self.kafka_login().items()))

    def is_cut_off(self, node):
        return self.zones[node.id] == self.zone_cut_off

    def connect(self, address):
        """A Kafka connection that has logged in. Raises OSError if the node does not serve."""
        wire = kafka_wire.Connection(address, tls=self.tls, timeout=5)
        wire.call("SaslHandshake", 1, mechanism="PLAIN")
        response = wire.call("SaslAuthenticate", 1, auth_bytes=f"\0{USER}\0{PASSWORD}".encode())
        assert response["error_code"] == Error.NONE, response
        return wire

    def cli(self, *words, user="admin", server=None, data=""):
        """Run a command that must succeed. Returns its output."""
        command = [harness.CLI, *self.login(user), "--server", server or self.cluster.servers, *map(str, words)]
        while True:
            cuts = self.power_cuts
            self.listens.wait(harness.WAIT_S)
            result = subprocess.run(command, input=data, capture_output=True, text=True, timeout=harness.WAIT_S)

            # A command does not wait if every server refuses its first connection.
            if result.returncode == 0 or cuts == self.power_cuts or "connection refused" not in result.stderr:
                assert result.returncode == 0, f"{words}: {result.stderr}"
                return result.stdout

    # ---- start and end

    def start(self):
        self.cluster.start().wait_formed()
        self.standby.start()
        self.wait_healthy()
        harness.until("the feature level is raised", lambda: self.cluster.ask("cluster", "finalize-upgrade"))

        everything = ["--topic=*", "--group=*", "--transactional-id=*"]
        for server in self.cluster.servers, self.standby.server:
            harness.until("the superuser can log in", lambda: self.cluster.ask("cluster", "describe", server=server))
            self.cli("user", "create", USER, "--new-password-file", self.password_file, server=server)
            self.cli("acl", "add", "--principal", USER, "--allow=all", *everything, server=server)

    def start_mirror(self, topics, groups):
        source = ["--from", self.cluster.kafka, "--from-config", self._kafka_properties()]
        target = ["--server", self.standby.server, "--replication", 1, *self.login("admin")]
        selection = ["--topics", "|".join(topics), "--groups", "|".join(groups)]
        self.mirror = mirrors.Mirror(os.path.join(self.folder, "mirror"), [*source, *target, *selection])

        for topic in topics:
            self.mirror.until(topic, lambda: self.cluster.ask("topic", "describe", topic, server=self.standby.server))

    def start_site(self):
        forwarder = {
            "to": self.cluster.kafka,
            "target": GATEWAY_TOPIC,
            "properties": f"file:{self._kafka_properties()}",
        }
        self.site.sets += [f"plugins.forwarder_kafka.{key}={value}" for key, value in forwarder.items()]
        self.site.sets += ["plugins.transport_tcp.host=127.0.0.1", "plugins.transport_tcp.port=0"]
        self.site.start()

    def wait_healthy(self):
        """Wait until the cluster can lose any zone."""
        state = None

        def healthy():
            nonlocal state
            time.sleep(0.5)  # each command costs a login
            if not (state := self.cluster.ask("cluster", "describe", timeout_ms=5000)):
                return False

            all_up = {node["id"]: node["state"] for node in state["nodes"]} == dict.fromkeys(self.cluster.nodes, "up")
            votes = sorted(node["rack"] for node in state["nodes"] if node["voter"])
            in_sync = state["partitions"]["offline"] == state["partitions"]["under_replicated"] == 0
            return all_up and votes == list(ZONES) and in_sync

        harness.until(lambda: f"the cluster is healthy: {state}", healthy)

    def check_processes(self):
        assert self.mirror.process.poll() is None, self.mirror.result()
        for node in *self.cluster.running, self.standby, self.site:
            assert not node.complaints(), f"{node.name}: {node.first_complaint()}"
            assert node.process.poll() is None, f"{node.name} has ended with {node.process.returncode}"
            node.forget_log()

    def close(self):
        if self.mirror:
            self.mirror.kill()
        for node in self.standby, self.site:
            if node.process:
                node.kill()
        self.cluster.close()
        self.receiver.close()

    # ---- events: each returns what it has happened to

    def _restartable(self):
        return [node for node in self.cluster.running if node is not self.steady]

    def _crash(self, nodes):
        for node in nodes:
            node.kill()
        time.sleep(OUTAGE_S)
        self.cluster.start(*(node.id for node in nodes))

    def crash_node(self):
        node = self.rng.choice(self._restartable())
        self._crash([node])
        return node.name

    def crash_zone(self):
        zone = self.rng.choice(ZONES[1:])
        self._crash([node for node in self.cluster.running if self.zones[node.id] == zone])
        return f"zone {zone}"

    def cut_zone(self):
        """Clients still reach the nodes of the zone."""
        zone = self.zone_cut_off = self.rng.choice(ZONES)
        self.links.call("cut", zone)
        time.sleep(OUTAGE_S)
        self.links.call("heal")
        self.zone_cut_off = None
        return f"zone {zone}"

    def fail_disk(self):
        """All writes and syncs fail. Then the node gets an empty disk."""
        node = self.rng.choice(self._restartable())
        rule = node.machine.layer.rule("write", "sync", error=errno.EIO)
        end = time.monotonic() + OUTAGE_S
        while time.monotonic() < end and node.process.poll() is None:
            time.sleep(0.1)
        node.kill()
        assert rule.hits > 0, "no write has failed"
        time.sleep(max(0, end - time.monotonic()))

        rule.clear()
        node.wipe()
        node.start()
        return node.name

    def _restart(self, nodes):
        for node in nodes:
            assert node.stop() == 0, node.log_text()
            node.start()
            harness.until(f"{node.name} is in sync", lambda: node.get("/in-sync")[0] == 200)
            self.wait_healthy()

    def rolling_restart(self):
        self._restart(self._restartable())
        return f"all but {self.steady.name}"

    def cut_power(self):
        """All nodes stop at the same moment, and each loses any part of what it has not synced. For that, they must
        record their writes, which they do only during this event: a long record would take minutes to replay."""
        nodes = self.cluster.running

        def record_writes(wanted):
            for node in nodes:
                node.prefix = node.machine.layer.prefix(journal=wanted)

        record_writes(True)
        self._restart(nodes)

        for left in reversed(range(POWER_CUTS)):
            self.wait_healthy()
            time.sleep(self.rng.uniform(*POWERED_S))

            self.listens.clear()
            self.has_power, self.power_cuts = False, self.power_cuts + 1
            for node in nodes:
                node.process.kill()
            for node in nodes:
                node.kill()
                node.machine.lose_power(self.rng)

            record_writes(left > 0)
            self.has_power = True
            self.cluster.start()
            self.listens.set()
        return f"all nodes, {POWER_CUTS} times"

    def reload(self):
        for node in self.cluster.running:
            mixed_load.change_listener(node)
            self.cli("reload", server=node.server)
            node.wait_log("plugin_replaced")
        return "all nodes"

    def renew_certificates(self):
        def serves(node, certificate):
            with kafka_wire.Connection(node.kafka, tls=self.tls) as wire:
                return wire.socket.getpeercert(binary_form=True) == ssl.PEM_cert_to_DER_cert(certificate)

        for node in self.cluster.running:
            certificate = harness.read(self.ca.node(node.id, node.host).certificate).decode()
            harness.until(f"{node.name} has its new certificate", lambda: serves(node, certificate))
        return "all nodes"

    def _add_successor(self):
        """Returns a node and a new one in its zone. The nodes of node.cluster stay. So does the zone of the steady
        node, whose share of replicas would change."""
        zone = self.rng.choice(ZONES[1:])
        old = [node for node in self.cluster.running if self.zones[node.id] == zone][-1]

        # Ids are used again: librdkafka 2.0, and so the mirror, keeps a thread for each id that it has ever seen.
        new = self.cluster.add(next(each for each in itertools.count(1) if each not in self.cluster.nodes))
        self._place(new, zone)
        new.start()
        self.wait_healthy()
        return old, new

    def _remove(self, old):
        def removed():
            time.sleep(0.5)
            state = self.cluster.ask("cluster", "describe")
            return state and old.id not in [node["id"] for node in state["nodes"]]

        self.cli("node", "remove", old.id)
        harness.until(f"{old.name} has left", removed)
        if old.process:
            old.stop()
        old.wipe()
        del self.cluster.nodes[old.id]
        old.machine.close()
        os.rmdir(old.machine.disk)

    def replace_node(self):
        old, new = self._add_successor()
        self._remove(old)
        return f"{old.name} by {new.name}"

    def lose_node(self):
        """A node dies for ever. It is removed only after the controller has replaced all its replicas."""
        old, _ = self._add_successor()
        old.kill()
        time.sleep(REPAIR_AFTER_S)

        def repaired():
            time.sleep(0.5)
            state = self.cluster.ask("cluster", "describe")
            return state and not any(node["replicas"] for node in state["nodes"] if node["id"] == old.id)

        harness.until(f"the replicas of {old.name} are replaced", repaired)
        self._remove(old)
        return old.name


EVENTS = [
    Deployment.cut_power,
    Deployment.crash_node,
    Deployment.fail_disk,
    Deployment.crash_zone,
    Deployment.cut_zone,
    Deployment.rolling_restart,
    Deployment.reload,
    Deployment.renew_certificates,
    Deployment.replace_node,
    Deployment.lose_node,
]
