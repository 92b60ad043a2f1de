#!/usr/bin/env tests/python
"""A plugin that keeps state in a topic, in its own name, on three secured nodes. See lib/plugins/tickets.c."""

import os
import shutil

import cluster
import harness
from secured_node import PASSWORD, SecuredNodeCase, rule

PLUGIN = f'tickets: {{ file = "{os.path.join(harness.BUILD, "tests", "plugins", "tickets.so")}"; }};'
TICKETS = 20
PRINCIPAL = "Plugin:tickets"


class PluginLogin(SecuredNodeCase, cluster.ClusterCase):
    def test_three_nodes_share_a_topic_until_a_rule_denies_it(self):
        nodes = self.cluster()
        for node in self.nodes:
            config = harness.with_plugins(self.folder, PLUGIN, self.config(base=node.config))
            node.config = shutil.copy(config, self.path(f"{node.id}.cfg"))
            node.sets += self.ca.sets("transport_grpc", "peer_grpc", pair=self.ca.node(node.id, node.host))
        nodes.start()
        for node in self.nodes:
            node.wait_log("tickets_drawn")

        # All nodes have asked for the topic while the cluster was forming.
        admin = self.caller(nodes[1])
        harness.until("the superuser can log in", lambda: admin.code("Login", user="admin", password=PASSWORD) == "OK")
        (partition,) = admin.login("admin").call("DescribeTopic", name="tickets").topic.partitions
        self.assertEqual(len(partition.replicas), 3)

        options = ["--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file]
        values = self.cli(nodes.servers, *options, "consume", "tickets", "--from", "beginning", "--until-end").out
        self.assertEqual([int(value.split("/")[0]) for value in values.split()], list(range(3 * TICKETS)))

        self.assertEqual(admin.code("CreateUser", name=PRINCIPAL, password=PASSWORD), "INVALID_ARGUMENT")
        denial = [rule(PRINCIPAL, "read", "topic", "tickets", deny=True)]
        harness.until("the rule is added", lambda: admin.code("AddAcls", acls=denial) == "OK")
        follower = next(node for node in self.nodes if node.id != partition.leader)
        self.assertEqual(follower.stop(), 0)
        follower.start().wait_log("tickets_failed", code="PERMISSION_DENIED")

        self.assertTrue(self.audit(follower, result="denied", principal=PRINCIPAL, name="tickets"))
        self.assertTrue(self.audit(nodes[partition.leader], result="allowed", principal=PRINCIPAL, action="write"))


if __name__ == "__main__":
    harness.main()
