#!/usr/bin/env tests/python
"""A listener on `localhost` has both of its addresses, 127.0.0.1 and ::1, and no other."""

import glob
import http.client
import os
import re
import socket

import harness
import kafka_wire

LISTENERS = "transport_grpc", "transport_kafka", "metrics_prom"
CONFIG = """plugins: {{
  storage_mmap: {{ }}; metadata_local: {{ }}; replication_none: {{ }}; coordinator_sticky: {{ }};
  transport_grpc: {{ host = "{host}"; port = 0; {more} }};
  transport_kafka: {{ host = "{host}"; port = 0; {more} }};
  metrics_prom: {{ host = "{host}"; port = 0; {more} }};
}};"""


def port_of(address):
    return int(address.rpartition(":")[2])


def hosts_of(port):
    """The addresses on which the port accepts. 127.0.0.2 stands for that of the network."""
    found = []
    for family, host in (socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1"), (socket.AF_INET, "127.0.0.2"):
        with socket.socket(family) as client:
            if client.connect_ex((host, port)) == 0:
                found.append(host)
    return found


class Both(harness.TestCase):
    def setUp(self):
        super().setUp()
        if not harness.has_ipv6():
            self.skipTest("this machine has no IPv6")

    def write(self, host, more=""):
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(CONFIG.format(host=host, more=more))
        return file.name

    def check_serves(self, host, ports):
        """A request of each protocol is answered."""
        self.cli(f"[{host}]:{ports[0]}" if ":" in host else f"{host}:{ports[0]}", "topic", "list")

        with socket.create_connection((host, ports[1]), harness.WAIT_S) as kafka:
            kafka.sendall(bytes.fromhex("0000000a 0012 0000 00000007 ffff"))  # ApiVersions with the ID 7
            self.assertEqual(kafka.recv(8, socket.MSG_WAITALL)[4:], bytes.fromhex("00000007"))

        console = http.client.HTTPConnection(host, ports[2], timeout=harness.WAIT_S)
        self.addCleanup(console.close)
        console.request("GET", "/console/cluster")
        self.assertEqual(console.getresponse().status, 200)
        console.close()

    def test_the_shipped_file_serves_both(self):
        node = self.node().start()
        ports = [port_of(node.listeners[name]) for name in LISTENERS]
        for port in ports:
            self.assertEqual(hosts_of(port), ["127.0.0.1", "::1"])
        self.check_serves("::1", ports)

        # A client of a machine without IPv6 must not be sent to ::1.
        with kafka_wire.Connection(node.kafka) as wire:
            self.assertEqual([row["host"] for row in wire.call("Metadata", 9, topics=[])["brokers"]], ["127.0.0.1"])

    def test_the_core_of_grpc_has_each_address_of_the_name(self):
        if not os.path.exists(os.path.join(harness.BUILD, "lib/streamit/transport_grpc_core.so")):
            self.skipTest("this build lacks transport_grpc_core")
        node = self.node(sets=["plugins.transport_grpc.file=transport_grpc_core.so"]).start()
        named = {address[0] for *_, address in socket.getaddrinfo("localhost", None)}
        self.assertCountEqual(hosts_of(port_of(node.server)), named)

    def test_a_port_that_is_taken_on_one_address_fails_the_start(self):
        for name in LISTENERS:
            port = harness.reserve_port()
            with socket.create_server(("::1", port), family=socket.AF_INET6):
                node = self.node(name=name, sets=[f"plugins.{name}.port={port}"])
                node.start(wait=False)
                self.assertEqual(node.process.wait(harness.WAIT_S), 1)
                node._ended()
            self.assertIn(f"cannot listen on [::1]:{port}: another process uses the port", node.log_text())

    def reload(self, node, ports, expected, host, more=""):
        self.write(host, more)
        self.cli(node, "reload")
        self.cli(node, "reload", "--dry-run", status=None)  # it waits until the old instances have stopped

        self.assertEqual([hosts_of(port) for port in ports], [expected] * len(ports), host)
        for address in expected[:2]:
            self.check_serves(address, ports)

    def test_a_successor_gets_both_sockets_of_a_free_port(self):
        node = self.node(config=self.write("localhost")).start()
        ports = [port_of(node.listeners[name]) for name in LISTENERS]
        self.reload(node, ports, ["127.0.0.1", "::1"], "localhost", more="connections_max = 99;")
        self.assertEqual(len(node.events("plugin_replaced")), len(ports))

    def test_a_reload_changes_the_addresses_of_a_port(self):
        ports = [harness.reserve_port() for _ in LISTENERS]
        sets = [f"plugins.{name}.port={port}" for name, port in zip(LISTENERS, ports)]
        node = self.node(config=self.write("localhost"), sets=sets).start()

        self.reload(node, ports, ["127.0.0.1", "::1", "127.0.0.2"], "0.0.0.0")
        self.reload(node, ports, ["127.0.0.1", "::1"], "localhost")
        self.reload(node, ports, ["127.0.0.1"], "127.0.0.1")
        self.reload(node, ports, ["127.0.0.1", "::1"], "localhost")


class Examples(harness.TestCase):
    def test_each_listener_of_a_template_or_shipped_file_is_on_localhost(self):
        patterns = "etc/*.cfg", "deploy/debian/*.cfg", "sdk/template/*.cfg", "sdk/examples/*/README.md"
        paths = [path for pattern in patterns for path in glob.glob(os.path.join(harness.ROOT, pattern))]
        checked = 0

        for path in paths + [os.path.join(harness.ROOT, "docs/guides/plugins.md")]:
            if path.endswith("reference.cfg"):  # it shows the defaults
                continue
            text = harness.read(path).decode()
            for options in re.findall(
                r"(?:transport_(?:grpc|kafka|tcp)|metrics_prom|peer_grpc): \{(.*?)\}", text, re.S
            ):
                self.assertRegex(options, r'\bhost = "localhost";', path)
                checked += 1
        self.assertGreater(checked, 30)


class WithoutHost(harness.TestCase):
    """A listener that names no host is no more open than the others."""

    ADDED = {
        "transport_http": 'http_records: { }; transport_http: { handler = "http_records"; port = 0; };',
        "transport_tcp": 'mqtt: { }; transport_tcp: { protocol = "mqtt"; port = 0; };',
        "more_kafka": 'more_kafka: { file = "transport_kafka.so"; port = 0; };',
        "more_grpc": 'more_grpc: { file = "transport_grpc.so"; port = 0; };',
    }

    def write(self, grpc, kafka, console, more=""):
        hosts = iter(f'host = "{host}";' if host else "" for host in (grpc, kafka, console))
        text = re.sub('host = "HOST";', lambda _: next(hosts), CONFIG.format(host="HOST", more=""))
        with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
            file.write(text.replace("plugins: {", "plugins: { " + more))
        return file.name

    def test_it_follows_the_most_open_listener_for_clients(self):
        added = " ".join(self.ADDED.values()) + " peer_grpc: { port = 0; };"
        for *hosts, expected in (
            ("localhost", "localhost", "localhost", "127.0.0.1"),
            ("localhost", None, "0.0.0.0", "127.0.0.1"),
            (None, "127.0.0.2", None, "127.0.0.2"),
            ("localhost", "0.0.0.0", "localhost", "0.0.0.0"),
            (None, None, "localhost", "0.0.0.0"),
        ):
            with self.subTest(hosts):
                node = self.node(config=self.write(*hosts, added)).start()
                names = [*self.ADDED, "peer_grpc", *(name for name, host in zip(LISTENERS, hosts) if not host)]
                found = {name: node.listeners[name].rpartition(":")[0] for name in names}
                self.assertEqual(node.stop(), 0)
                self.assertEqual(found, dict.fromkeys(names, expected))

    def test_the_default_cuts_no_node_off_from_its_cluster(self):
        config = self.write("localhost", None, None, "peer_grpc: { port = 0; };")
        result = self.daemon("--config", config, "--check", "--set=node.cluster=localhost:1,192.0.2.1:1")
        self.assertEqual(result.status, 2, result)
        self.assertIn("plugins.peer_grpc has no host, so it listens on localhost", result.err)

    def test_a_reload_agrees_with_a_start(self):
        node = self.node(config=self.write("localhost", None, None)).start()
        self.assertNotIn("replaced", self.cli(node, "reload").out)

        self.write("localhost", None, None, " ".join(self.ADDED.values()))
        self.cli(node, "reload")
        for name in self.ADDED:
            address = harness.until(
                name, lambda: [e["address"] for e in node.events("plugin_added") if e["instance"] == name]
            )
            self.assertNotIn("127.0.0.2", hosts_of(port_of(address[0])), name)


if __name__ == "__main__":
    harness.main()
