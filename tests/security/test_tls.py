#!/usr/bin/env tests/python
"""TLS on the ports of clients. `Port` has the tests that every listener must pass."""

import contextlib
import ctypes
import hmac
import http.client
import itertools
import json
import os
import re
import shutil
import signal
import socket
import ssl
import subprocess
import time

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # it logs each refused handshake

import certificates
import grpc_client
import harness
import http2
from tls_case import TlsCase


def record_encoder(cipher, secret):
    """A function that encrypts the next TLS 1.3 record, of any content type (RFC 8446, 5.2 and 7.3)."""
    algorithm, key_bytes, digest = {
        "TLS_AES_128_GCM_SHA256": (10, 16, "sha256"),
        "TLS_AES_256_GCM_SHA384": (11, 32, "sha384"),
        "TLS_CHACHA20_POLY1305_SHA256": (23, 32, "sha256"),
    }[
        cipher
    ]  # gnutls_cipher_algorithm_t
    key, iv = (
        hmac.digest(secret, bytes([0, size, len(label)]) + label + b"\0\1", digest)[:size]
        for label, size in [(b"tls13 key", key_bytes), (b"tls13 iv", 12)]
    )

    class Datum(ctypes.Structure):
        _fields_ = [("data", ctypes.c_char_p), ("size", ctypes.c_uint)]

    gnutls, handle, numbers, size_t = (
        ctypes.CDLL("libgnutls.so.30"),
        ctypes.c_void_p(),
        itertools.count(),
        ctypes.c_size_t,
    )
    assert gnutls.gnutls_aead_cipher_init(ctypes.byref(handle), algorithm, ctypes.byref(Datum(key, key_bytes))) == 0

    def encode(content_type, content):
        plain, nonce = content + bytes([content_type]), (int.from_bytes(iv) ^ next(numbers)).to_bytes(12)
        out = ctypes.create_string_buffer(len(plain) + 16)
        header = b"\x17\3\3" + len(out).to_bytes(2)
        assert (
            gnutls.gnutls_aead_cipher_encrypt(
                handle,
                nonce,
                size_t(12),
                header,
                size_t(5),
                size_t(16),
                plain,
                size_t(len(plain)),
                out,
                ctypes.byref(size_t(len(out))),
            )
            == 0
        )
        return header + out.raw

    return encode


class GnuTls:
    """The limits of lib/tls, which gRPC's core does not use."""

    def connect(self, node):
        host, _, port = (node.http if self.instance == "metrics_prom" else node.server).rpartition(":")
        return self.enterContext(socket.create_connection((host, int(port)), timeout=30))

    def assert_ends_connection(self, sock, records):
        """The node must close the connection long before it has taken all 8 MB of the records."""
        with self.assertRaises(ConnectionError), socket.socket(fileno=os.dup(sock.fileno())) as raw:
            raw.settimeout(30)
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 1 << 16)
            for record in itertools.islice(records, 500):
                raw.sendall(record)

    def test_an_unfinished_handshake_message_is_limited(self):
        node = self.start()
        self.assert_ends_connection(
            self.connect(node),
            itertools.chain([b"\x16\3\3\0\4\1\xff\xff\xff"], itertools.repeat(b"\x16\3\3\x40\0" + bytes(1 << 14))),
        )
        self.refused(node, "40 KiB")

    def test_an_unfinished_message_after_the_handshake_is_limited(self):
        """One byte of application data between its parts must not renew the limit."""
        node, context, handshake, data = self.start(), self.ca.context(), 22, 23
        context.keylog_filename = self.path("secrets")
        context.set_alpn_protocols(["h2", "http/1.1"])
        start = (
            b"GET /ready HTTP/1.1\r\nX: "
            if self.instance == "metrics_prom"
            else b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0\0\x10\0\xee\0\0\0\0\0"
        )
        for between in (0, 1):
            with self.subTest(between=between), context.wrap_socket(
                self.connect(node), server_hostname="localhost"
            ) as sock:
                secret = harness.read(self.path("secrets")).split(b"CLIENT_TRAFFIC_SECRET_0")[-1].split()[1]
                encode = record_encoder(sock.cipher()[0], bytes.fromhex(secret.decode()))
                parts = itertools.chain(
                    [[(data, start), (handshake, b"\x18\xff\xff\xff")]],  # KeyUpdate
                    itertools.repeat([(handshake, bytes(16000))] + [(data, b"x")] * between),
                )
                self.assert_ends_connection(sock, (b"".join(encode(*record) for record in part) for part in parts))
        self.assertTrue(self.serves(node, self.ca))

    def test_key_purposes_are_limited(self):
        node = self.start(client_certificate="require")
        most, more = (
            self.ca.custom(f"p{count}", "/CN=bob", "extendedKeyUsage=" + "serverAuth," * (count - 1) + "clientAuth")
            for count in (50, 51)
        )
        self.assertTrue(self.serves(node, self.ca, most))
        self.assertFalse(self.serves(node, self.ca, more))
        self.refused(node, "more than 512 bytes")

    def test_a_chain_can_have_any_order_and_needless_certificates(self):
        node = self.start(client_certificate="require")
        upper, other = (
            self.ca.custom(name, "/CN=upper", is_ca=True) for name in ("upper", "other")
        )  # only their keys differ
        bob = self.ca.custom("bob", "/CN=bob", issuer=self.ca.custom("lower", "/CN=lower", issuer=upper, is_ca=True))
        own, lower_pem, upper_pem = re.findall(b"(?s)-----BEGIN.*?-----END.*?\n", harness.read(bob.certificate))
        root, needless = harness.read(self.ca.file), harness.read(other.certificate)
        for chain, is_valid in [
            ([own, upper_pem, lower_pem], True),
            ([own, own, root, needless, lower_pem, upper_pem], True),
            ([own, upper_pem, needless, root], False),
        ]:
            with open(bob.certificate, "wb") as file:
                file.write(b"".join(chain))
            self.assertEqual(self.serves(node, self.ca, bob), is_valid)

    def test_a_compressed_certificate_is_refused(self):
        node, context = self.start(client_certificate="require"), self.ca.context()
        context.keylog_filename = self.path("secrets")
        received, sent, sock = ssl.MemoryBIO(), ssl.MemoryBIO(), self.connect(node)
        client = context.wrap_bio(received, sent, server_hostname="localhost")
        for _ in range(20):
            with contextlib.suppress(ssl.SSLWantReadError):
                client.do_handshake()
                break
            sock.sendall(sent.read())
            received.write(sock.recv(1 << 16))
        secret = harness.read(self.path("secrets")).split(b"CLIENT_HANDSHAKE_TRAFFIC_SECRET")[-1].split()[1]
        body = b"\0\1\xff\xff\xff\0\0\1x"  # RFC 8879: zlib, 16 MiB, and one byte of it
        sock.sendall(
            record_encoder(client.cipher()[0], bytes.fromhex(secret.decode()))(
                22, b"\x19" + len(body).to_bytes(3) + body
            )
        )
        self.refused(node, "the certificate is compressed")


class Port:
    def test_require_refuses_plain_connections(self):
        node = self.start()
        self.assertTrue(self.serves(node, self.ca))
        self.assertFalse(self.serves(node, None))
        self.refused(node, "TLS is required")
        self.assertEqual(node.stop(), 0)

    def test_check_names_a_bad_file(self):
        good, old = self.ca.node(), self.ca.node(2, expires_in_s=-60)
        early = self.ca.node(3, expires_in_s=2 * certificates.DAY_S)
        os.mkfifo(self.path("pipe"))
        for key, value, text in [
            ("tls_key", "", "needs tls_certificate and tls_key"),
            ("tls_key", self.path("none"), "none: cannot read"),
            ("tls_key", self.path("pipe"), "not a regular file"),
            ("tls_key", old.key, "does not match"),
            ("tls_key", good.certificate, "no unencrypted private key"),
            ("tls_key", "-----BEGIN x", "not its content"),
            ("tls_certificate", good.key, "no valid certificate"),
            ("tls_certificate", old.certificate, "expired on 2"),
            ("tls_certificate", early.certificate, "not valid before"),
            ("tls_ca", good.key, "no valid certificate"),
            ("tls_ca", "", "tls_ca is needed"),
            ("tls", "off", "tls_client_certificate"),
        ]:
            self.assertIn(
                text,
                self.check(
                    *self.ca.sets(self.instance, client_certificate="require"), f"plugins.{self.instance}.{key}={value}"
                ),
            )

    def test_only_a_ca_can_be_an_intermediate(self):
        middle = self.ca.custom("middle", "/CN=middle", is_ca=True)
        node = self.start(
            pair=self.ca.custom("own", "/CN=a", "subjectAltName=IP:127.0.0.1", issuer=middle),
            client_certificate="require",
        )
        self.assertTrue(self.serves(node, self.ca, self.ca.custom("bob", "/CN=bob", issuer=middle)))
        self.assertFalse(
            self.serves(node, self.ca, self.ca.custom("admin", "/CN=admin", issuer=self.ca.client("alice")))
        )

    def test_rsa_keys(self):
        node = self.start(
            pair=self.ca.custom("rsa", "/CN=a", "subjectAltName=IP:127.0.0.1", key="rsa:2048"),
            client_certificate="require",
        )
        self.assertTrue(self.serves(node, self.ca, self.ca.custom("client", "/CN=Smith, Alice", key="rsa:2048")))

    def test_accept_serves_both(self):
        node = self.start(tls="accept")
        self.assertTrue(self.serves(node, self.ca))
        self.assertTrue(self.serves(node, None))

    def test_client_certificates_are_verified(self):
        node = self.start(client_certificate="require")
        other = certificates.Authority(self.path("other"))
        self.assertTrue(self.serves(node, self.ca, self.ca.client("alice")))
        self.assertTrue(
            self.serves(node, self.ca, self.ca.custom("dns", "/O=x", "subjectAltName=IP:10.0.0.1,DNS:a.example.com"))
        )
        for pair, reason in [
            (None, "sent no certificate"),
            (other.client("alice"), "not signed by a CA"),
            (self.ca.client("old", expires_in_s=-60), "has expired"),
            (self.ca.custom("server", "/CN=server", "extendedKeyUsage=serverAuth"), "clientAuth"),
            (self.ca.custom("line", "/CN=alice\nbob"), "has no name"),
            (self.ca.custom("none", "/O=x"), "has no name"),
        ]:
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
        harness.until("the files are reloaded", lambda: self.serves(node, self.ca, alice))


class Revoking:
    def test_a_revoked_certificate_loses_its_connections(self):
        first = certificates.Pair(*(shutil.copy(path, self.folder) for path in self.ca.client("alice")))
        alice, bob = self.ca.client("alice"), self.ca.client("bob")
        middle = self.ca.custom("middle", "/CN=middle", is_ca=True)
        carol = self.ca.custom("carol", "/CN=carol", issuer=middle)
        patient = "timeout_ms" if self.instance == "metrics_prom" else "stall_timeout_ms"
        node = self.start(
            f"plugins.{self.instance}.tls_crl={self.ca.revoke()}",
            f"plugins.{self.instance}.{patient}=600000",
            client_certificate="require",
        )
        wires = [
            self.enterContext(http2.Wire(node.listeners[self.instance], timeout=30, tls=self.ca.context(pair)))
            for pair in (bob, first, alice, carol)
        ]
        self.ca.revoke("alice", middle.certificate)
        self.assertEqual(node.wait_log("tls_crl_reloaded")["certificates"], 3)
        self.assertTrue(all(wire.ended(harness.WAIT_S) for wire in wires[1:]))
        self.assertFalse(wires[0].ended(0.05))
        self.assertEqual(
            [self.serves(node, self.ca, pair) for pair in (bob, first, alice, carol)], [True, False, False, False]
        )
        self.refused(node, "has been revoked")
        with socket.create_connection(node.listeners[self.instance].rsplit(":", 1), timeout=30) as plain:
            with self.assertRaisesRegex(ssl.SSLError, "certificate revoked"):
                with self.ca.context(alice).wrap_socket(plain, server_hostname="127.0.0.1") as connection:
                    connection.recv(1)
        self.assertTrue(self.serves(node, self.ca, self.ca.client("alice")), "a new certificate has the same name")
        self.assertEqual(node.stop(), 0)


class Grpc(Port):
    def test_small_and_large_records_arrive_intact(self):
        values = [os.urandom(n) for n in (1, 1000, 16384, 70000, 900000, 5, 900001, 999999)]
        with self.client(self.start(), self.ca) as client:
            client.create("t")
            for value in values:
                self.assertFalse(client.produce("t", 0, [value]).HasField("error"))
            self.assertTrue([r.value for r in client.read("t", 0)] == values)


class Http2(GnuTls, Revoking, Grpc, TlsCase):
    def test_half_open_handshakes(self):
        node = self.start(f"plugins.transport_grpc.stall_timeout_ms={harness.EXPIRY_MS + 1000}")
        self.half_open(node, lambda: self.serves(node, self.ca))

    def blocked_reader(self):
        """A client that has asked for more than sockets hold, and reads nothing yet."""
        node = self.start()
        with self.client(node, self.ca) as client:
            client.create("t")
            for _ in range(16):
                client.produce("t", 0, [os.urandom(900000)])
            expected = client.fetch("t", 0, 0, max_bytes=1 << 25).batches
        self.assertGreater(len(expected), 14e6)
        wire = self.enterContext(http2.Wire(node.server, timeout=30, receive_buffer=65536, tls=self.ca.context()))
        request = grpc_client.pb.FetchRequest(max_bytes=1 << 25, partitions=[{"topic": "t"}])
        wire.begin(initial_window=http2.WINDOW_MOST)
        wire.headers(1, http2.request("/streamit.v1.StreamIt/Fetch"))
        wire.data(1, http2.message(request.SerializeToString()), end=True)
        stream = self.enterContext(wire.socket.makefile("rb"))
        first = self.next_data(stream)
        self.assertTrue(self.serves(node, self.ca))
        return node, stream, first, expected

    def next_data(self, stream):
        for _ in range(20):
            header = stream.read(9)
            payload = stream.read(int.from_bytes(header[:3], "big"))
            if header[3] == http2.DATA:
                return bytearray(payload)
        self.fail("no data")

    def test_a_slow_reader_gets_everything(self):
        _, stream, got, expected = self.blocked_reader()
        while len(got) < 5 + int.from_bytes(got[1:5], "big"):
            got += self.next_data(stream)
            time.sleep(0.0005)
        self.assertTrue(grpc_client.pb.FetchResponse.FromString(bytes(got[5:])).partitions[0].batches == expected)

    def test_a_segment_that_shrinks_ends_only_the_connection(self):
        node, stream, _, expected = self.blocked_reader()
        os.truncate(node.segments("t", 0)[0], 0)
        self.assertLess(len(stream.read()), len(expected))
        self.assertTrue(self.serves(node, self.ca))
        node.kill()

    def test_a_forged_record_ends_the_connection(self):
        node = self.start()
        with http2.Wire(node.server, timeout=30, tls=self.ca.context()) as wire:
            wire.begin()
            os.write(wire.socket.fileno(), b"\x17\3\3\0\x20" + bytes(32))
            self.assertTrue(wire.ended(harness.WAIT_S))
        self.assertTrue(self.serves(node, self.ca))


class Core(Grpc, TlsCase):
    sets = ["plugins.transport_grpc.file=transport_grpc_core.so"]

    def node(self, *args, **kwargs):
        node = super().node(*args, **kwargs)
        node.prefix = ["env", "-u", "GRPC_VERBOSITY"]
        return node

    def refused(self, node, reason):
        super().refused(node, reason if reason == "has no name" else "Handshake failed")

    def test_accept_serves_both(self):
        """Not with this plugin."""
        self.assertIn("transport_grpc.so", self.check(*self.ca.sets(self.instance, tls="accept")))

    def test_a_revocation_list_is_refused(self):
        self.assertIn(
            "transport_grpc.so",
            self.check(*self.ca.sets(self.instance), f"plugins.transport_grpc.tls_crl={self.ca.revoke()}"),
        )


class Http(GnuTls, Revoking, Port, TlsCase):
    instance = "metrics_prom"

    def serves(self, node, ca, pair=None):
        connection = (
            http.client.HTTPSConnection(node.http, timeout=30, context=ca.context(pair))
            if ca
            else http.client.HTTPConnection(node.http, timeout=30)
        )
        try:
            connection.request("GET", "/ready")
            answer = connection.getresponse()
            body = answer.read()
            return answer.status == 200 and json.loads(body)["state"] == "ready"
        except (ssl.SSLError, ConnectionError):
            return False
        finally:
            connection.close()

    def test_half_open_handshakes(self):
        node = self.start()
        self.half_open(node, lambda: self.serves(node, self.ca))

    def test_curl_with_each_version(self):
        node, alice = self.start(client_certificate="require"), self.ca.client("alice")

        def curl(*args):
            return subprocess.run(
                ["curl", "-s", "--noproxy", "*", "--cacert", self.ca.file, *args],
                capture_output=True,
                timeout=60,
                check=False,
            ).stdout

        for version in ("1.2", "1.3"):
            args = ["--tls-max", version, f"https://{node.http}/metrics"]
            self.assertIn(
                b"streamit_tls_handshakes_total", curl("--cert", alice.certificate, "--key", alice.key, *args)
            )
            self.assertEqual(curl(*args), b"")
        for group, served in ("X25519", True), ("ffdhe2048:ffdhe8192", False):  # finite-field groups are slow
            self.assertEqual(
                bool(curl("--cert", alice.certificate, "--key", alice.key, "--curves", group, *args)), served
            )
        self.assertEqual(curl(f"http://{node.http}/metrics"), b"this port requires TLS: use https://\n")

    def trickle(self, node, address, length):
        """Connect from `address`. Returns the socket, and a request of `length` bytes with one TLS record for each."""
        host, _, port = node.http.rpartition(":")
        sock = self.enterContext(socket.create_connection((host, int(port)), timeout=30, source_address=(address, 0)))
        incoming, outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        tls = self.ca.context().wrap_bio(incoming, outgoing, server_hostname="localhost")
        response = b""
        for step in tls.do_handshake, lambda: tls.write(b"HEAD /live HTTP/1.1\r\nHost: localhost\r\n\r\n"), tls.read:
            while True:
                try:
                    response = step()
                    break
                except ssl.SSLWantReadError:
                    sock.sendall(outgoing.read())
                    incoming.write(received := sock.recv(65536))
                    self.assertTrue(received)
        self.assertTrue(response.endswith(b"\r\n\r\n"), response)
        for byte in b"GET /live HTTP/1.1\r\nHost: localhost\r\nX: ".ljust(length - 4, b"x") + b"\r\n\r\n":
            tls.write(bytes([byte]))
        return sock, outgoing.read()

    def test_a_request_in_many_records(self):
        sock, records = self.trickle(self.start("plugins.metrics_prom.timeout_ms=60000"), "127.0.0.2", 1500)
        sock.sendall(records)
        self.assertGreater(len(sock.recv(65536)), 100, "a response, not an alert")

    def test_accept_serves_both(self):
        """Not on this port."""
        node = self.start(tls="accept")
        self.assertIn("plain HTTP", node.wait_log("http_without_tls")["message"])
        self.assertTrue(self.serves(node, None))

    def test_a_reload_switches_tls_on_and_off(self):
        def configure(mode):
            with open(self.path("node.cfg"), "w", encoding="utf-8") as file:
                file.write(
                    harness.read(harness.CONFIG)
                    .decode()
                    .replace("metrics_prom: {", f'metrics_prom: {{ tls = "{mode}";')
                )

        configure("off")
        node = self.node(
            config=self.path("node.cfg"), sets=[item for item in self.ca.sets(self.instance) if ".tls=" not in item]
        ).start()
        for count, (mode, ca) in enumerate([("require", self.ca), ("off", None)], 1):
            configure(mode)
            node.process.send_signal(signal.SIGHUP)
            harness.until("the reload has ended", lambda count=count: len(node.events("reloaded")) == count)
            self.assertTrue(self.serves(node, ca))
        self.assertEqual(node.stop(), 0)

    def test_a_connection_carries_many_large_requests(self):
        node = self.start("plugins.metrics_prom.timeout_ms=60000")
        wire = self.enterContext(http2.Wire(node.http, timeout=30, tls=self.ca.context()))
        wire.send(
            b"GET /live HTTP/1.1\r\nHost: localhost\r\nX: %s\r\n\r\n" % (b"x" * 4000) * 40
            + b"GET /live HTTP/1.0\r\n\r\n"
        )
        with wire.socket.makefile("rb") as stream:
            self.assertEqual(stream.read().count(b"live\n"), 41)

    def ask_much(self, node):
        wire = self.enterContext(http2.Wire(node.http, timeout=30, receive_buffer=65536, tls=self.ca.context()))
        wire.send(b"GET /console.js HTTP/1.1\r\nHost: localhost\r\n\r\n" * 600 + b"GET /live HTTP/1.0\r\n\r\n")
        return wire

    def test_a_slow_reader_gets_everything(self):
        wire = self.ask_much(self.start("plugins.metrics_prom.timeout_ms=60000"))
        time.sleep(0.5)  # the reader is slow
        script = harness.read(os.path.join(harness.ROOT, "plugins/metrics_prom/console/page/console.js"))
        with wire.socket.makefile("rb") as stream:
            self.assertEqual(stream.read().count(script), 600)

    def test_a_client_that_never_reads_is_disconnected(self):
        node = self.start(f"plugins.metrics_prom.timeout_ms={harness.EXPIRY_MS}")
        folder = f"/proc/{node.process.pid}/fd"
        before = len(os.listdir(folder))
        self.ask_much(node)
        harness.until("its sockets are closed", lambda: len(os.listdir(folder)) <= before)
        self.assertTrue(self.serves(node, self.ca))


class Reports(TlsCase):
    def test_a_failed_handshake(self):
        node = self.start(client_certificate="require")
        http2.Wire(node.server).close()  # a probe of the port does not count
        with http2.Wire(node.server, timeout=30, tls=self.ca.context()) as wire:
            self.assertTrue(wire.ended())
        self.visible(node, "a TLS handshake failed")
        self.assertEqual(node.metric("streamit_tls_refused_total"), 1)

    def test_a_bad_replacement(self):
        pair = self.ca.node()
        node = self.start()
        with self.client(node, self.ca) as client:
            client.create("t")
            shutil.copy(self.ca.node(2).key, pair.key)
            self.visible(node, "changed certificate files cannot be loaded")
            node.process.send_signal(signal.SIGHUP)
            self.assertIn("does not match", node.wait_log("reload_failed")["error"])
            self.assertTrue(self.serves(node, self.ca))
            self.ca.node()
            harness.until("the node is healthy again", lambda: "tls" not in node.get("/ready")[1])
            client.create("u")
        handshakes = node.metric("streamit_tls_handshakes_total")
        self.assertEqual(handshakes, 2, "the first connection stayed open")

    def test_a_bad_revocation_list(self):
        alice, bob, option = self.ca.client("alice"), self.ca.client("bob"), "plugins.transport_grpc.tls_crl="
        other = certificates.Authority(self.path("other"))
        for path, text in [
            (self.path("none"), "No such file"),
            (self.ca.file, "no valid revocation list"),
            (other.revoke(), "not signed by a CA"),
        ]:
            self.assertIn(text, self.check(*self.ca.sets(self.instance), option + path))
        crl = self.ca.revoke("alice", expires_in_s=-60)
        node = self.start(option + crl, client_certificate="require")
        for problem, cause in [
            ("has expired", lambda: None),
            ("No such file", lambda: os.remove(crl)),
            ("not signed by a CA", lambda: shutil.copy(other.revoke(), crl)),
        ]:
            cause()
            node.process.send_signal(signal.SIGHUP)
            harness.until(problem, lambda problem=problem: problem in node.get("/ready")[1])
            self.visible(node, "the revocation list cannot be loaded, or has expired")
            self.assertEqual([self.serves(node, self.ca, pair) for pair in (alice, bob)], [False, True])
        self.ca.revoke()
        node.process.send_signal(signal.SIGHUP)
        harness.until("the node is healthy again", lambda: "tls" not in node.get("/ready")[1])
        self.assertFalse(self.serves(node, self.ca, alice))
        self.ca.revoke("node-1")
        node.process.send_signal(signal.SIGHUP)
        harness.until(
            "it reports its own certificate", lambda: "of this node has been revoked" in node.get("/ready")[1]
        )

    def test_expiry(self):
        node = self.start()
        for seconds in 4, 12, 25:  # a slow node refuses a certificate that expires before it is loaded
            self.ca.node(expires_in_s=seconds)
            end = time.monotonic() + seconds + 1
            harness.until(
                "the certificate is loaded", lambda end=end: "tls_reloaded" in node.log_text() or time.monotonic() > end
            )
            if "tls_reloaded" in node.log_text():
                break
        self.visible(node, "the certificate of the node has expired")
        self.assertFalse(self.serves(node, self.ca))
        self.ca.node()
        harness.until("the node is healthy again", lambda: "tls" not in node.get("/ready")[1])
        self.assertTrue(self.serves(node, self.ca))
        expiry = node.metric("streamit_tls_expiry_timestamp_seconds")
        self.assertAlmostEqual(expiry, time.time() + 365 * certificates.DAY_S, delta=600)

    def test_doctor_names_the_listener_and_a_fix(self):
        pair = self.ca.node(expires_in_s=3600)
        node = self.start(pair=pair)

        def found():
            findings = self.cli(node, "doctor", "--json", "--tls-ca", self.ca.file, status=None).json["findings"]
            return {
                f["name"]
                for f in findings
                if f["what"].startswith("transport_grpc: ") and "OPERATIONS" not in f["remedy"]
            }

        os.chmod(pair.key, 0o644)
        os.remove(pair.certificate)
        harness.until("three findings", lambda: found() == {"tls", "tls_expires", "tls_key_readable"})
        self.ca.node()
        harness.until("no findings", lambda: not found())

    def test_doctor_names_a_listener_without_the_revocation_list(self):
        node = self.start(
            *self.ca.sets("transport_kafka", client_certificate="accept"),
            *self.ca.sets("metrics_prom"),
            f"plugins.transport_grpc.tls_crl={self.ca.revoke()}",
            client_certificate="accept",
        )

        def found():
            findings = self.cli(node, "doctor", "--json", "--tls-ca", self.ca.file, status=None).json["findings"]
            return [
                (f["what"].partition(":")[0], "tls_crl" in f["remedy"])
                for f in findings
                if f["name"] == "tls_crl_missing"
            ]

        self.assertEqual(
            harness.until("a finding", found), [("transport_kafka", True)], "the HTTP port accepts no certificates"
        )

    def test_one_warning_names_the_open_listeners(self):
        self.assertNotIn("no_authentication", self.node("local").start().log_text())
        node = self.start(
            "plugins.transport_grpc.host=0.0.0.0",
            "plugins.transport_kafka.host=0.0.0.0",
            "plugins.metrics_prom.host=0.0.0.0",
        )
        [warning] = [line for line in node.logs() if line["event"] == "no_authentication"]
        self.assertCountEqual(
            warning["addresses"].split(", "), [f"{address} ({name})" for name, address in node.listeners.items()]
        )


class Script(TlsCase):
    def run_script(self, *args):
        return subprocess.run(
            [certificates.SCRIPT, "--dir", self.path("new"), *args],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )

    def test_one_command_makes_the_ca_and_all_nodes(self):
        self.assertEqual(self.run_script("node", "1=a.example.com,10.0.0.1", "2=::1").returncode, 0)
        modes = {name: os.stat(self.path("new", name)).st_mode & 0o777 for name in os.listdir(self.path("new"))}
        del modes["issued.txt"]
        self.assertEqual(
            modes,
            {
                name + end: mode
                for name in ("ca", "node-1", "node-2")
                for end, mode in ((".pem", 0o644), (".key", 0o600))
            },
        )
        self.assertIn("already has a CA", self.run_script("ca").stderr)

    def test_a_mistake_revokes_nothing(self):
        self.assertIn("has no CA", self.run_script("revoke", "a").stderr)
        self.run_script("client", "a")
        for names in (["a", "b"], [self.ca.client("a").certificate], ["ca"]):
            self.assertEqual(self.run_script("revoke", *names).stderr[:7], "error: ")
        self.assertIn("revoked certificates: 0.", self.run_script("crl").stdout)
        os.remove(self.path("new", "revoked.txt"))
        self.assertIn("revoked.txt", self.run_script("revoke", "a").stderr)

    def test_a_new_ca_is_announced(self):
        self.assertEqual(["NEW CA" in self.run_script("node", "1=a").stdout for _ in range(2)], [True, False])

    def test_bad_arguments_create_nothing(self):
        for args in (
            ["client", "node-1"],
            ["client", "ca"],
            ["client", "a", "../b"],
            ["client", "a/CN=b"],
            ["node", "1"],
            ["node", "x=a"],
            ["node"],
            ["sign"],
            ["client", "a", "--days"],
            ["client", "a", "--days", "0"],
        ):
            done = self.run_script(*args)
            self.assertEqual(
                (done.returncode, done.stderr[:7], os.path.exists(self.path("new"))), (2, "error: ", False), args
            )


if __name__ == "__main__":
    harness.main()
