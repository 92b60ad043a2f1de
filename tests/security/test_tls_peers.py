#!/usr/bin/env tests/python
"""TLS between nodes: who may connect as which node, and how it is switched on under load."""

import concurrent.futures
import os
import queue
import shutil
import signal
import struct

os.environ.setdefault("GRPC_VERBOSITY", "NONE")  # it logs each refused handshake

import certificates
import cluster
import cluster_load
import harness
from grpc_client import grpc
from tls_case import TlsCase

SERVICE = "streamit.internal.Peer"


def frame(kind, number, word, rest, service=b"", method=b""):
    """See lib/peer/frame.h."""
    rest = service + method + rest
    return struct.pack("<IBBBxQiI", 24 + len(rest), kind, len(service), len(method), number, word, 0) + rest


def hello(node_id):
    return frame(1, 1 << 20, 0, struct.pack("<4sHHii32xQ", b"STIP", 0, 3, node_id, -1, 1))


def status(answer):
    return struct.unpack_from("<i", answer, 16)[0]


def card(node_id, raft_id):
    """See plugins/metadata_raft/members.c."""
    return struct.pack(">BQiB1sB3s", 0, raft_id, node_id, 1, b"d", 3, b"a:1")


class Peers(TlsCase, cluster_load.LoadCase):
    instance = "peer_grpc"

    def configure(self, nodes, node, *sets, pair=None, tls="require"):
        node.configure(
            nodes, [*self.ca.sets("peer_grpc", tls=tls, pair=pair or self.ca.node(node.id, node.host)), *sets]
        )

    def one(self, *sets, brokers=1, **options):
        """Node 1 alone."""
        nodes = self.cluster(brokers=brokers)
        self.configure(nodes, nodes[1], *sets, **options)
        return nodes, nodes[1]

    def talk(self, node, pair, *frames, plain=False):
        """The answers to the frames, until the connection fails."""
        answers, requests = [], queue.Queue()
        with self.client(node.listeners["peer_grpc"], None if plain else self.ca, pair) as client:
            stream = client.channel.stream_stream(f"/{SERVICE}/Connect")(iter(requests.get, None), timeout=30)
            try:
                for request in frames:
                    requests.put(request)
                    answers.append(next(stream))
            except grpc.RpcError as error:
                self.assertNotEqual(error.code().name, "DEADLINE_EXCEEDED")
            requests.put(None)
        return answers

    def greets(self, node, pair, node_id, **options):
        return [status(answer) for answer in self.talk(node, pair, hello(node_id), **options)] == [0]

    def test_only_the_node_that_a_certificate_names_gets_in(self):
        node, two = self.one()[1].start(), self.ca.node(2)
        self.assertTrue(self.greets(node, two, 2))
        for pair, reason in [
            (None, "sent no certificate"),
            (two, "the certificate of node 2 cannot be used as node 3"),
            (certificates.Authority(self.path("other")).node(3), "not signed by a CA"),
            (self.ca.node(3, expires_in_s=-60), "has expired"),
            (self.ca.client("alice"), "for clients only"),
            (self.ca.custom("client", "/CN=node-3", "extendedKeyUsage=clientAuth"), '"node-3"'),
            (self.ca.custom("web", "/CN=node-3.example.com"), "names no node"),
            (self.ca.custom("wrap", f"/CN=node-{2**32 + 3}"), str(2**32 + 3)),
        ]:
            self.assertFalse(self.greets(node, pair, 3), pair)
            self.refused(node, reason)
        self.assertFalse(self.greets(node, None, 3, plain=True))
        self.refused(node, "TLS is required")
        self.assertEqual(
            len(self.talk(node, two, hello(3), frame(2, 1, 1000, b"", b"cluster", b"ping"))),
            1,
            "no call after a refusal",
        )

    def test_a_revoked_node_is_disconnected(self):
        node, two = self.one(f"plugins.peer_grpc.tls_crl={self.ca.revoke()}")[1].start(), self.ca.node(2)
        requests = queue.Queue()
        self.addCleanup(requests.put, None)
        with self.client(node.listeners["peer_grpc"], self.ca, two) as client:
            stream = client.channel.stream_stream(f"/{SERVICE}/Connect")(iter(requests.get, None), timeout=60)
            requests.put(hello(2))
            self.assertEqual(status(next(stream)), 0)
            self.ca.revoke("node-2")
            node.process.send_signal(signal.SIGHUP)
            node.wait_log("tls_crl_reloaded")
            with self.assertRaises(grpc.RpcError) as ended:
                list(stream)
            self.assertNotEqual(ended.exception.code().name, "DEADLINE_EXCEEDED")
        self.assertFalse(self.greets(node, two, 2))
        self.refused(node, "has been revoked")
        self.assertTrue(self.greets(node, self.ca.node(2), 2))

    def test_listed_names_replace_the_default_ones(self):
        node = self.one("plugins.peer_grpc.tls_node_names=1=node-1,2=b.example.com,4=a+b; c")[1].start()
        named = self.ca.custom("b", "/O=x", "subjectAltName=DNS:b.example.com")
        self.assertTrue(self.greets(node, named, 2))
        self.assertTrue(self.greets(node, self.ca.custom("escaped", "/CN=a\\+b; c"), 4))
        self.assertFalse(self.greets(node, named, 3))
        self.assertFalse(self.greets(node, self.ca.node(3), 3))
        self.refused(node, "not in tls_node_names")

    def test_all_nodes_can_share_a_name(self):
        nodes, node = self.one()
        shared = self.ca.custom("shared", "/O=x", f"subjectAltName=DNS:*.example.com,IP:{node.host}")
        self.configure(nodes, node, "plugins.peer_grpc.tls_node_names=*=*.example.com,2=node-2", pair=shared)
        node.start()
        self.assertTrue(self.greets(node, shared, 2))
        self.assertTrue(self.greets(node, shared, 7))

        for pair, reason in [
            (self.ca.node(2), "cannot be used as node 3"),
            (self.ca.custom("web", "/CN=web.example.com"), "not in tls_node_names"),
            (self.ca.custom("client", "/CN=*.example.com", "extendedKeyUsage=clientAuth"), "for clients only"),
        ]:
            self.assertFalse(self.greets(node, pair, 3), pair)
            self.refused(node, reason)

    def test_a_name_with_nul_is_refused(self):
        node = self.one()[1].start()
        self.assertTrue(self.greets(node, self.ca.patched(self.ca.custom("a", "/CN=node-2"), b"node-2", b"node-3"), 3))
        self.assertFalse(
            self.greets(node, self.ca.patched(self.ca.custom("b", "/CN=node-3.x"), b"node-3.x", b"node-3\0x"), 3)
        )
        self.refused(node, "has no name")

    def test_check_refuses_a_certificate_that_others_would_refuse(self):
        names = "plugins.peer_grpc.tls_node_names="
        for pair, sets, text in [
            (self.ca.node(2), [], "names node 2, but this is node 1"),
            (self.ca.client("alice"), [], "for clients only"),
            (certificates.Authority(self.path("other")).node(1), [], "not signed by a CA"),
            (self.ca.custom("many", "/CN=node-1", "subjectAltName=DNS:a" + ",DNS:a" * 1024), [], "1024 ASN.1 elements"),
            (None, [names + "a"], "is not ID=NAME"),
            (None, [names + "1=a,2=a"], "listed for two nodes"),
            (None, [names + "*=a,2=a"], "list it once, as *=NAME"),
        ]:
            out = self.daemon(*self.one(*sets, pair=pair)[1].args()[1:], "--check")
            self.assertEqual(out.status, 2, out)
            self.assertIn(text, out.err)

    def test_raft_does_not_trust_the_sender_in_a_message(self):
        nodes, node = self.one()
        nodes.start().wait_formed()

        def call(node_id, method, payload):
            return self.talk(node, self.ca.node(node_id), hello(node_id), frame(2, 1, 10000, payload, b"raft", method))[
                1
            ]

        raft_id, node_id = struct.unpack_from(">Qi", call(2, b"hello", card(2, 0)), 24 + 1 + 32)
        self.assertEqual(node_id, 1)
        self.assertNotEqual(status(call(2, b"join", card(3, 77))), 0)
        self.refused(node, "node 2 sent a Raft message as node 3")
        call(4, b"hello", card(4, raft_id))
        self.refused(node, "node 4 sent a Raft message as node 1")
        call(5, b"message", struct.pack(">QQB", raft_id, raft_id, 3))
        self.refused(node, "node 5 sent a Raft message as node 1")

    def test_only_an_authenticated_caller_stops_a_new_cluster(self):
        nodes, node = self.one(brokers=2)
        self.configure(nodes, nodes[2])

        def call(pair, node_id, **options):
            """Claim to be a member of a cluster without a leader."""
            request = frame(2, 1, 10000, card(node_id, 77) + bytes(16) + b"\1", b"raft", b"hello")
            self.talk(node, pair, hello(4), request, **options)

        node.start()
        call(self.ca.node(4), 4)
        self.assertEqual(node.wait_log("cluster_exists")["caller"], 4)
        node.kill()

        node.start()
        call(None, 4, plain=True)
        for pair in None, self.ca.client("alice"), self.ca.node(5), certificates.Authority(self.path("other")).node(4):
            call(pair, 4)
        call(self.ca.node(4), 5)
        self.refused(node, "node 4 sent a Raft message as node 5")
        nodes[2].start()
        node.wait_log("cluster_founded")

    def test_the_node_that_dials_verifies_too(self):
        nodes, node = self.one(brokers=2)
        node.start()

        def connect(requests, _):
            for _ in requests:
                yield hello(2)

        handler = grpc.method_handlers_generic_handler(
            SERVICE, {"Connect": grpc.stream_stream_rpc_method_handler(connect)}
        )
        for pair, reason in [
            (self.ca.node(3), "the certificate of node 3 cannot be used as node 2"),
            (self.ca.client("alice"), "for clients only"),
            (certificates.Authority(self.path("other")).node(2), "not signed by a CA"),
        ]:
            server = grpc.server(concurrent.futures.ThreadPoolExecutor(4), [handler])
            server.add_secure_port(
                f"{nodes[2].host}:{cluster.PEERS}",
                grpc.ssl_server_credentials([(harness.read(pair.key), harness.read(pair.certificate))]),
            )
            server.start()
            try:
                self.refused(node, reason)
            finally:
                server.stop(None).wait(30)
        nodes[2].start()  # without TLS
        nodes[2].wait_log("connection_refused_input")
        self.refused(node, "TLS is required")
        self.assertEqual(
            [line for line in node.logs() if line["event"] == "peer_connected" and line["node_id"] != 1], []
        )

    def test_the_ca_is_replaced_without_a_restart(self):
        node, old, new = self.one()[1].start(), self.ca.node(2), certificates.Authority(self.path("new"))
        with open(self.ca.file, "ab") as file:
            file.write(harness.read(new.file))
        node.process.send_signal(signal.SIGHUP)
        node.wait_log("reloaded")
        self.assertTrue(self.greets(node, old, 2) and self.greets(node, new.node(3), 3))
        new.node(1, node.host)
        shutil.copytree(new.folder, self.ca.folder, dirs_exist_ok=True)
        harness.until("the files are reloaded", lambda: self.greets(node, new.node(3), 3))
        self.assertFalse(self.greets(node, old, 2))

    def test_half_open_handshakes(self):
        node, two = self.one()[1].start(), self.ca.node(2)
        self.half_open(node, lambda: self.greets(node, two, 2))

    def test_the_port_counts_as_open_until_tls_is_required(self):
        for mode in ("accept", "require"):
            node = self.one("plugins.peer_grpc.host=0.0.0.0", "plugins.peer_grpc.port=0", tls=mode, brokers=2)[
                1
            ].start()
            self.assertEqual("(peer_grpc)" in node.log_text(), mode == "accept")
            self.assertEqual(node.stop(), 0)

    def test_two_rolling_restarts_switch_it_on_under_load(self):
        nodes, load = self.loaded()
        for mode in ("accept", "require"):
            for node in nodes.running:
                self.assertEqual(node.stop(), 0)
                self.configure(nodes, node, *self.ca.sets("transport_grpc", node_id=node.id, tls="accept"), tls=mode)
                node.start()
                nodes.wait_formed()
                nodes.wait_in_sync("t")
        self.assertFalse(any(self.greets(node, None, 9, plain=True) for node in nodes.running))
        self.lose(nodes, load, nodes.leader("t", 0))  # a killed node is still noticed at once
        self.assertEqual(len(load.acked()), sum(map(len, load.values.values())))


if __name__ == "__main__":
    harness.main()
