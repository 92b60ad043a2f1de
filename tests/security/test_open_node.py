#!/usr/bin/env tests/python
"""A node without an auth plugin, in a cluster whose other nodes have one."""

import queue
import signal

import cluster
import harness
from grpc_client import pb
from secured_node import CALLS, FOR_ALL, PASSWORD, SecuredNodeCase, outcome, records, rule


class OpenNode(SecuredNodeCase, cluster.ClusterCase):
    def test_it_refuses_clients_while_others_are_secured(self):
        nodes = self.cluster()
        plain = nodes[1].config
        for node in nodes.nodes.values():
            node.sets += self.ca.sets(
                "transport_grpc", "metrics_prom", tls="accept", pair=self.ca.node(node.id, node.host)
            )
            node.sets.append("plugins.metrics_prom.tls=require")
            node.https = self.ca.context()
        nodes[1].config = nodes[2].config = self.config('anonymous = "allow";', base=plain)
        nodes.start().wait_voters()
        self.cli(nodes[1], "topic", "create", "secret", "--partitions", 3, "--replication", 3)
        nodes.wait_in_sync("secret")
        led = harness.until("node 3 leads", lambda: [row for row in nodes.partitions("secret") if row["leader"] == 3])[
            0
        ]["partition"]
        admin, stranger = self.caller(nodes[1]), self.caller(nodes[3])
        harness.until("the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK")
        admin.login("admin").call("CreateUser", name="eve", password=PASSWORD)
        admin.call("AddAcls", acls=[rule("User:eve", "describe", "cluster")])
        requests = queue.Queue()
        self.addCleanup(requests.put, None)
        stream = stranger.api.ProduceStream(iter(requests.get, None), **stranger.options)

        def produce(number, **fields):
            partitions = [{**records("secret")[0], "partition": led}]
            requests.put(pb.ProduceStreamRequest(id=number, partitions=partitions, **fields))
            return outcome(lambda: next(stream))

        def anonymous(policy, more=""):
            self.config(f'anonymous = "{policy}"; {more}', base=plain)
            for node in nodes[1], nodes[2]:
                since = len(node.logs())
                node.process.send_signal(signal.SIGHUP)
                node.wait_log("reloaded", since)  # the next call overwrites the file

        def all_is_refused():
            self.visible(nodes[3], "this node has no auth plugin, but another one requires authentication")
            self.assertEqual({stranger.code(call, **request) for call, (request, *_) in CALLS.items()}, {"UNAVAILABLE"})
            self.assertEqual({stranger.code(call) for call in (*FOR_ALL, "Login")}, {"UNAVAILABLE"})
            for node, user in (nodes[3], None), (nodes[1], "eve"):
                for page in "topic?name=secret&", "topics?":
                    self.assertEqual(self.get(node, f"/console/{page}node=3", user)[0], 503)
            harness.until(
                "node 3 leads nothing",
                lambda: {row.leader for row in admin.call("DescribeTopic", name="secret").topic.partitions} <= {1, 2},
            )

        self.assertEqual(produce(1), "OK")
        anonymous("refuse")
        all_is_refused()
        self.assertEqual(produce(2, timeout_ms=1000), "UNAVAILABLE")  # the node retries for that long
        admin.call("CreateTopic", name="new", partitions=6, replication=2)
        self.assertEqual({row.leader for row in admin.call("DescribeTopic", name="new").topic.partitions}, {1, 2})
        self.assertEqual(nodes[3].stop(), 0)
        nodes[3].wipe()
        nodes[3].start()
        harness.until("node 3 has joined again", lambda: len(nodes[3].events("node_joined")) == 2)
        stranger = self.caller(nodes[3])
        all_is_refused()
        anonymous("allow")
        harness.until("node 3 serves", lambda: stranger.code("DescribeTopic", name="secret") == "OK")
        harness.until("node 3 is ready", lambda: self.get(nodes[3], "/ready")[0] == 200)

        # A node is also secured if only some of its listeners, or only some requests, need a login.
        admin.call("AddAcls", acls=[rule("User:anonymous", "alter", "cluster")])
        for policy in ("allow", 'anonymous_listeners = [ "metrics_prom" ];'), ("rules",):
            anonymous(*policy)
            harness.until(
                f"node 3 refuses with {policy}", lambda: stranger.code("DescribeTopic", name="secret") == "UNAVAILABLE"
            )
            anonymous("allow")
            harness.until("node 3 serves", lambda: stranger.code("DescribeTopic", name="secret") == "OK")


if __name__ == "__main__":
    harness.main()
