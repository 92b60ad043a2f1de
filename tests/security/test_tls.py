#!/usr/bin/python3
"""TLS on the ports of clients. `Port` has the tests that every listener must pass."""

import os
import shutil
import signal
import sys
import time

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), "..", "lib"))
os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # it logs each refused handshake

import certificates
import grpc_client
import harness


class Case(harness.TestCase):
    instance, sets = "transport_grpc", []

    def setUp(self):
        super().setUp()
        self.ca = certificates.Authority(self.path("ca"))

    def start(self, *sets, **options):
        return self.node(sets=[*self.sets, *self.ca.sets(self.instance, **options), *sets]).start()

    def client(self, node, ca, pair=None):
        return grpc_client.Client(node, grpc_client.OWN_CONNECTION, ca and ca.grpc(pair))

    def serves(self, node, ca, pair=None):
        """Does a new connection get an answer? Without `ca` it is plain."""
        with self.client(node, ca, pair) as client:
            try:
                return bool(client.health.Check(grpc_client.health.HealthCheckRequest(), timeout=30).status)
            except grpc_client.grpc.RpcError as error:
                self.assertIn(error.code().name, ("UNAVAILABLE", "UNAUTHENTICATED"))
                return False

    def until(self, what, condition):
        end = time.monotonic() + 30
        while not condition():
            self.assertLess(time.monotonic(), end, what)
            time.sleep(0.05)

    def refused(self, node, reason):
        self.until(reason, lambda: reason in node.log_text())


class Port:
    def test_require_refuses_plain_connections(self):
        node = self.start()
        self.assertTrue(self.serves(node, self.ca))
        self.assertFalse(self.serves(node, None))
        self.refused(node, "TLS is required")
        self.assertEqual(node.stop(), 0)

    def test_accept_serves_both(self):
        node = self.start(tls="accept")
        self.assertTrue(self.serves(node, self.ca))
        self.assertTrue(self.serves(node, None))

    def test_client_certificates_are_verified(self):
        node = self.start(client_certificate="require")
        other = certificates.Authority(self.path("other"))
        self.assertTrue(self.serves(node, self.ca, self.ca.client("alice")))
        self.assertTrue(self.serves(node, self.ca, self.ca.custom("dns", "/O=x", "subjectAltName=IP:10.0.0.1,DNS:a.example.com")))
        for pair, reason in [(None, "sent no certificate"), (other.client("alice"), "not signed by a CA"),
                             (self.ca.client("old", expires_in_s=-60), "has expired"),
                             (self.ca.custom("server", "/CN=server", "extendedKeyUsage=serverAuth"), "clientAuth"),
                             (self.ca.custom("line", "/CN=alice\nbob"), "has no name"), (self.ca.custom("none", "/O=x"), "has no name")]:
            self.assertFalse(self.serves(node, self.ca, pair), pair)
            self.refused(node, reason)

    def test_an_optional_certificate_must_be_valid(self):
        node = self.start(client_certificate="accept")
        self.assertTrue(self.serves(node, self.ca))
        self.assertFalse(self.serves(node, self.ca, certificates.Authority(self.path("other")).client("alice")))

    def test_files_are_reloaded_at_sighup_and_when_they_change(self):
        other = certificates.Authority(self.path("other"))
        other.node()
        self.ca.node()
        live = certificates.Authority(self.path("live"))
        shutil.copytree(self.ca.folder, live.folder, dirs_exist_ok=True)
        node = self.node(sets=self.sets + live.sets(self.instance, client_certificate="require")).start()
        alice, bob = self.ca.client("alice"), other.client("bob")
        shutil.copytree(other.folder, live.folder, dirs_exist_ok=True)
        node.process.send_signal(signal.SIGHUP)
        node.wait_log("reloaded")
        self.assertTrue(self.serves(node, other, bob))
        self.assertFalse(self.serves(node, other, alice))
        shutil.copytree(self.ca.folder, live.folder, dirs_exist_ok=True)
        self.until("no reload", lambda: self.serves(node, self.ca, alice))


class Grpc(Port):
    def test_small_and_large_records_arrive_intact(self):
        values = [os.urandom(n) for n in (1, 1000, 16384, 70000, 900000, 5, 900001, 999999)]
        with self.client(self.start(), self.ca) as client:
            client.create("t")
            for value in values:
                self.assertFalse(client.produce("t", 0, [value]).HasField("error"))
            self.assertTrue([r.value for r in client.read("t", 0)] == values)


class Http2(Grpc, Case):
    pass


if __name__ == "__main__":
    harness.main()
