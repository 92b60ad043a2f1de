#!/usr/bin/env tests/python
"""libstreamit and the command line with TLS, and what they say when it fails."""

import os
import select
import shutil
import socket
import time
from concurrent import futures

import certificates
import harness
from client_driver import Driver
from grpc_client import grpc


def presenting(pair):
    return ["--tls-certificate", pair.certificate, "--tls-key", pair.key]


class Tls(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.ca = certificates.Authority(self.path("ca"))
        self.trust = ["--tls-ca", self.ca.file]

    def start(self, **options):
        return self.node(sets=[*self.ca.sets("transport_grpc", **options), harness.fixed_port()]).start()

    def fails(self, server, *options, code="UNAVAILABLE"):
        """The error, which must come long before the timeout and without lines of gRPC."""
        result = self.cli(server, "topic", "list", "--timeout-ms", "10m", *options, status=1)
        self.assertRegex(result.err, r"\A(warning: .*\n)?error: .*\n\Z")
        return self.error(result, code)

    def test_records_with_a_client_certificate(self):
        node, alice = self.start(client_certificate="require"), self.ca.client("alice")
        env = dict(
            os.environ,
            STREAMIT_TLS_CA=self.ca.file,
            STREAMIT_TLS_CERTIFICATE=alice.certificate,
            STREAMIT_TLS_KEY=alice.key,
        )
        data = b"".join(b"%01000d\n" % i for i in range(3000))
        self.cli(node, *self.trust, "topic", "create", "t", *presenting(alice))
        self.cli(node, "produce", "t", data=data, env=env)
        self.assertEqual(self.cli(node, "consume", "t", "--from", "beginning", "--until-end", env=env).out_bytes, data)

    def test_a_slow_handshake(self):
        """As when many clients connect at once: each handshake waits longer than a plain connection may."""
        node, listener = self.start(), self.enterContext(socket.create_server(("127.0.0.1", 0)))

        def relay():
            while True:
                with listener.accept()[0] as client, socket.create_connection(node.server.split(":")) as server:
                    time.sleep(1.3)
                    while data := (source := select.select([client, server], [], [], 60)[0][0]).recv(65536):
                        (server if source is client else client).sendall(data)

        self.enterContext(futures.ThreadPoolExecutor(1)).submit(relay)
        self.addCleanup(listener.shutdown, socket.SHUT_RDWR)
        self.assertEqual(
            self.cli(f"127.0.0.1:{listener.getsockname()[1]}", "topic", "list", *self.trust, status=None).status, 0
        )

    def test_only_trusted_cas_count(self):
        node, other = self.start(), certificates.Authority(self.path("other"))
        self.assertIn("not signed by a trusted CA", self.fails(node, "--tls-ca", other.file))
        self.assertIn("not signed by a trusted CA", self.fails(node, "--tls"))
        system = dict(os.environ, STREAMIT_TLS="1", GRPC_DEFAULT_SSL_ROOTS_FILE_PATH=self.ca.file)
        self.cli(node, "topic", "list", env=system)
        self.cli(node, "topic", "list", "--tls-ca", other.file, env=system, status=1)

    def test_the_host_name_is_verified(self):
        node = self.start(pair=self.ca.node(hosts="broker.example.com"))
        self.assertIn("not valid for this host name", self.fails(node, *self.trust))

    def test_an_expired_server_certificate(self):
        old, server = self.ca.node(expires_in_s=-60), grpc.server(
            futures.ThreadPoolExecutor(1)
        )  # a node would not start
        port = server.add_secure_port(
            "127.0.0.1:0", grpc.ssl_server_credentials([(harness.read(old.key), harness.read(old.certificate))])
        )
        server.start()
        self.addCleanup(server.stop, 0)
        self.assertIn("has expired", self.fails(f"127.0.0.1:{port}", *self.trust))

    def test_tls_at_a_plain_port(self):
        self.assertIn("does not use TLS", self.fails(self.node().start(), *self.trust))

    def test_plain_at_a_tls_port(self):
        self.assertRegex(self.fails(self.start(), code="UNAUTHENTICATED"), r"^\S+ this port requires TLS.*--tls-ca")

    def test_tls_at_the_http_port(self):
        node = self.node(sets=self.ca.sets("metrics_prom")).start()
        self.assertIn("is this the gRPC port?", self.fails(node.http, *self.trust))

    def test_a_missing_or_refused_client_certificate(self):
        node, other = self.start(client_certificate="require"), certificates.Authority(self.path("other"))
        self.assertIn("client certificate", self.fails(node, *self.trust))
        self.assertIn("client certificate", self.fails(node, *self.trust, *presenting(other.client("alice"))))

    def test_files_that_cannot_be_used(self):
        alice, old = self.ca.client("alice"), self.ca.client("old", expires_in_s=-60)
        os.mkfifo(self.path("fifo"))
        for options, why in [
            (["--tls-ca", self.path("none")], "none: No such file"),
            (["--tls-ca", self.path("fifo")], "not a regular file"),
            (["--tls-ca", alice.key], "no certificate"),
            (["--tls-key", alice.key], "together"),
            (presenting(alice._replace(key=alice.certificate)), "no unencrypted private key"),
            (presenting(alice._replace(key=old.key)), "does not match"),
            (presenting(old), "has expired"),
        ]:
            self.assertIn(why, self.fails("127.0.0.1:1", *options, code="INVALID_ARGUMENT"))

    def test_a_running_client_uses_renewed_files(self):
        node, alice = self.start(client_certificate="require"), self.ca.client("alice")
        driver = Driver(node.server, tls_ca=self.ca.file, tls_certificate=alice.certificate, tls_key=alice.key)
        self.addCleanup(driver.kill)
        driver.ok("create", "t", 1)
        other = certificates.Authority(self.path("other"))
        other.node()
        other.client("alice")
        node.stop()
        shutil.copytree(other.folder, self.ca.folder, dirs_exist_ok=True)
        node.start()
        driver.ok("describe", "t")
        driver.end()


if __name__ == "__main__":
    harness.main()
