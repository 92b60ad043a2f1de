"""The fixture for tests of listeners with TLS."""

import os
import resource
import ssl
import time

import certificates
import grpc_client
import harness
import http2


def client_hello():
    out = ssl.MemoryBIO()
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).wrap_bio(
            ssl.MemoryBIO(), out, server_hostname="localhost"
        ).do_handshake()
    except ssl.SSLWantReadError:
        pass
    return out.read()


def usage(node):
    """Seconds of CPU and resident MB."""
    fields = harness.read(f"/proc/{node.process.pid}/stat").rpartition(b")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK"), int(
        fields[21]
    ) * resource.getpagesize() / 1e6


class TlsCase(harness.TestCase):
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

    def refused(self, node, reason):
        path = os.path.join(node.data_dir, "audit.log")
        harness.until(
            f"the audit log has: {reason}", lambda: os.path.exists(path) and reason.encode() in harness.read(path)
        )

    def check(self, *sets):
        """The error of --check with these options."""
        out = self.daemon(*harness.Node(self.folder, sets=[*self.sets, *sets]).args()[1:], "--check")
        self.assertEqual(out.status, 2, out)
        return out.err

    def half_open(self, node, serves):
        """1,000 connections that stop before, within or after their first message, or send nonsense."""
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        hello, (_, before_mb) = client_hello(), usage(node)
        starts = [
            b"",
            hello[:1],
            hello[:100],
            hello,
            hello + b"\x17\3\3\x40\0x",
            hello[:5] + b"\1" * 600,
            b"\x16\3\1\x40\0\1\xff\xff\xff" + bytes(16380),
        ]
        wires = []
        for i in range(1000):
            wires.append(self.enterContext(http2.Wire(node.listeners[self.instance], timeout=30)))
            wires[-1].send(starts[i % len(starts)])
            if i % 100 == 99:
                self.assertTrue(serves())

        def quiet_second():
            cpu_s = usage(node)[0]
            time.sleep(1)
            return usage(node)[0] - cpu_s < 0.4

        if not harness.SANITIZED:
            self.assertLess(usage(node)[1] - before_mb, 50)
            harness.until("the node is idle while it waits", quiet_second)  # handshakes may still be queued
        self.assertTrue(all(wire.ended() for wire in wires))
        self.refused(node, "did not finish in time")
        wire = self.enterContext(http2.Wire(node.listeners[self.instance]))
        wire.send(hello)
        self.assertTrue(serves())
        self.assertEqual(node.stop(), 0)
