#!/usr/bin/env tests/python
"""Users and rules on three nodes, and the steps of docs/guides/security.md under load."""

import concurrent.futures
import os
import re
import subprocess

import cluster
import cluster_load
import harness
from grpc_client import pb
from secured_node import DENIED, PASSWORD, STRANGER, SecuredNodeCase, outcome, rule


class Cluster(SecuredNodeCase, cluster.ClusterCase):
    def test_all_nodes_agree(self):
        nodes = self.cluster()
        config = self.config(base=nodes[1].config)
        for node in nodes.nodes.values():
            node.config = config
            node.sets += [
                "plugins.metadata_raft.snapshot_log_entries=16",
                *self.ca.sets("transport_grpc", "metrics_prom", "peer_grpc", pair=self.ca.node(node.id, node.host)),
            ]
        admins = [self.caller(node) for node in nodes.start().running]
        for admin in admins:
            harness.until(
                "the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK"
            )
            admin.token = admins[0].login("admin").token
        with concurrent.futures.ThreadPoolExecutor(9) as pool:
            codes = list(
                pool.map(lambda i: admins[i % 3].code("CreateUser", name=f"u{i // 3}", password=PASSWORD), range(30))
            )
        for i in range(10):  # an election may have failed some calls
            self.assertLessEqual(codes[3 * i : 3 * i + 3].count("OK"), 1)
            harness.until(
                "the user exists",
                lambda: admins[0].code("CreateUser", name=f"u{i}", password=PASSWORD) == "ALREADY_EXISTS",
            )
        self.assertIn("OK", codes)
        tokens = [self.caller(nodes[1]).login(name).token for name in ("u0", "u1")]
        nodes[3].kill()
        harness.until("the user is deleted", lambda: admins[0].code("DeleteUser", name="u0") in ("OK", "NOT_FOUND"))
        harness.until(
            "the rule is added",
            lambda: admins[1].code("AddAcls", acls=[rule("User:u1", "describe", "cluster")]) == "OK",
        )
        nodes[3].wipe()
        late = self.caller(nodes[3].start())
        late.token = tokens[1]
        harness.until("the new node knows the rule", lambda: late.code("DescribeCluster") == "OK")
        self.assertEqual(late.code("DescribeTopic", name="t"), DENIED)
        late.token = tokens[0]
        self.assertEqual(late.code("ListTopics"), STRANGER)
        # The console of another node checks the rights of the same user.
        harness.until(
            "the console refuses the user", lambda: self.get(nodes[1], "/console/topic?name=t&node=2", "u1")[0] == 403
        )
        self.assertTrue(self.audit(nodes[2], result="denied", principal="User:u1", name="t", address="127.0.0.1"))

    def test_a_forwarded_call_has_the_rights_and_the_share_of_its_user(self):
        nodes = self.cluster(
            sets=["plugins.transport_grpc.forwarded_calls_max=8", "plugins.transport_grpc.tls=accept", *cluster.PATIENT]
        )
        config = self.config(base=nodes[1].config)
        for node in nodes.nodes.values():
            node.config = config
            node.sets += self.ca.sets(
                "transport_grpc", "metrics_prom", "peer_grpc", pair=self.ca.node(node.id, node.host)
            )
        admin = self.caller(nodes.start()[1])
        harness.until("the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK")
        admin.login("admin").call("CreateUser", name="eve", password=PASSWORD)

        rules = [rule("User:eve\t127.0.0.1", "read", *what) for what in (("topic", "t"), ("group", "g"))]
        harness.until("the rules are added", lambda: admin.code("AddAcls", acls=rules) == "OK")
        harness.until(
            "three nodes are up", lambda: sum(node.state == 0 for node in admin.call("DescribeCluster").nodes) == 3
        )
        for topic in ("secret", "t"):
            admin.call("CreateTopic", name=topic, partitions=3, replication=1)
        (far,) = (
            {"topic": "t", "partition": row.partition}
            for row in admin.call("DescribeTopic", name="t").topic.partitions
            if row.leader == 2
        )
        write = [{**far, "records": [{"value": b"x"}]}]
        self.assertEqual(admin.code("Produce", partitions=write), "OK")
        eve = self.caller(nodes[1]).login("eve")
        self.assertEqual([eve.code("Produce", partitions=write), eve.code("Fetch", partitions=[far])], [DENIED, "OK"])
        (hidden,) = eve.call(
            "Produce",
            partitions=[{"topic": "secret", "by_key": True, "records": [{"key": b"%d" % i} for i in range(20)]}],
        ).partitions
        self.assertEqual((pb.ErrorCode.Name(hidden.error.code), hidden.partition), (DENIED, -1))
        waiting = [
            eve.api.Fetch.future(pb.FetchRequest(max_wait_ms=600000, partitions=[{**far, "offset": 1}]), **eve.options)
            for _ in range(4)
        ]
        harness.until(
            "the fetches wait", lambda: "\nstreamit_fetch_parked 4\n" in self.get(nodes[2], "/metrics", "admin")[1]
        )
        self.assertEqual(
            [eve.code("Fetch", partitions=[far]), admin.code("Fetch", partitions=[far])], ["THROTTLED", "OK"]
        )
        admin.call("DeleteUser", name="eve")
        self.assertEqual([outcome(call.result) for call in waiting], [STRANGER] * 4)
        self.assertTrue(
            self.audit(nodes[2], result="denied", principal="User:eve", action="write", name="t", address="127.0.0.1")
        )

    def shell(self, nodes, script):
        env = {
            **os.environ,
            "PATH": f"{os.path.dirname(harness.CLI)}:{os.environ['PATH']}",
            "STREAMIT_SERVER": nodes.servers,
        }
        result = subprocess.run(
            ["sh", "-ec", script], cwd=self.folder, env=env, capture_output=True, text=True, timeout=120, check=False
        )
        self.assertEqual(result.returncode, 0, result)
        return result.stdout

    def load(self, nodes, topic, **credentials):
        self.assertIsNotNone(nodes.ask("topic", "create", topic, "--partitions", 3, "--replication", 3))
        nodes.wait_in_sync(topic)
        load = cluster_load.Load(nodes, topic, 3, rate=1000, credentials=credentials).start()
        self.addCleanup(load.close)
        return load

    def roll(self, nodes, load):
        for node in nodes.running:
            self.assertEqual(node.stop(), 0)
            node.start()
            nodes.wait_in_sync(load.topic)
            acked = len(load.acked())
            harness.until("200 more records are acknowledged", lambda: len(load.acked()) > acked + 200)
        self.assertEqual(load.finish(), [])
        self.assertEqual(len(load.acked()), sum(map(len, load.values.values())), "an error has reached the application")

    def test_the_guide_under_load(self):
        guide = harness.read(os.path.join(harness.ROOT, "docs", "guides", "security.md")).decode()
        create, options, users, grep, close = re.findall(r"```\w*\n(.*?)```", guide, re.S)[:5]
        nodes = self.cluster().start()
        nodes.wait_formed()
        for node, name in zip(nodes.running, ("alpha", "beta", "gamma")):
            create = create.replace(name, node.host)
            text = harness.read(node.config).decode().replace("plugins: {", "plugins: { auth_acl: { };")
            for group, added in re.findall(r"(\w+: \{)([^{}]*)\}", options):
                added = added.replace("/etc/streamit/admin", self.path("admin")).replace(
                    "/etc/streamit", self.path("certificates")
                )
                text = text.replace(group, group + added.replace("node-1", f"node-{node.id}"))
            node.config = self.write(f"{node.name}.cfg", text)
        self.shell(nodes, create)
        self.roll(nodes, self.load(nodes, "orders.old"))
        self.shell(nodes, users)
        self.assertIn("orders.old", self.shell(nodes, grep.replace("/var/lib/streamit", nodes[1].data_dir)))
        ca = self.path("certificates", "ca.pem")
        nodes.options = ["--tls-ca", ca, "--user", "admin", "--password-file", self.path("admin.password")]
        load = self.load(
            nodes,
            "orders.new",
            tls_ca=ca,
            user="shop",
            password=harness.read(self.path("shop.password")).decode().strip(),
        )
        self.shell(nodes, close.replace("/etc/streamit/streamit.cfg", "node?.cfg"))
        self.roll(nodes, load)
        for node in nodes.running:
            self.assertIn("requires TLS", node.get("/ready")[1])
            self.assertIn("requires TLS", self.error(self.cli(node, "topic", "list", status=1), STRANGER))
            self.error(self.cli(node, "topic", "list", options=["--tls-ca", ca], status=1), STRANGER)


if __name__ == "__main__":
    harness.main()
