#!/usr/bin/env tests/python
"""A logout revokes one token: in each spelling, on each port and node, and after restarts."""

import base64
import time

import cluster
import harness
from console_actions import act
from identity_case import IdentityCase, sasl_plain
from oidc_case import ACCEPTED, PLAIN, REFUSED
from secured_node import PASSWORD, STRANGER, SecuredNodeCase

P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def mirrored(jwt):
    """The other valid signature that anybody can compute from one of ECDSA."""
    signed, _, signature = jwt.rpartition(".")
    pair = base64.urlsafe_b64decode(signature + "==")
    other = pair[:32] + (P256_ORDER - int.from_bytes(pair[32:], "big")).to_bytes(32, "big")
    return f"{signed}.{base64.urlsafe_b64encode(other).decode().rstrip('=')}"


class LogoutCase(SecuredNodeCase):
    def new_login(self, node, user, *others):
        """Two logins in the same millisecond get the same token."""
        caller = self.caller(node, tls=False)
        harness.until("the token is new", lambda: caller.login(user).token not in [other.token for other in others])
        return caller


class Node(LogoutCase, IdentityCase):
    def test_only_that_token_ends(self):
        node, revoked = self.started(), []
        for user in "admin", "alice":  # a local user, and one of a provider who has no rights
            kept = self.new_login(node, user)
            by_command = self.new_login(node, user, kept)
            by_console = self.new_login(node, user, kept, by_command)

            self.assertEqual(self.command(node, by_command.token, "logout").out, "revoked the token\n")
            self.assertEqual(act(node, "logout", {}, body=by_console.token.encode())[0], 200)
            revoked += [by_command.token, by_console.token]
            self.assertEqual(
                [each.code("ListTopics") for each in (kept, by_command, by_console)], ["OK", STRANGER, STRANGER]
            )
            self.assertIn("revoked by a logout", self.command(node, by_command.token, "logout", status=1).err)

        self.assertEqual(len({line["principal"] for line in self.audit(node, action="logout")}), 2)
        node.start()
        self.assertEqual(self.bearer(node, kept.token).code("ListTopics"), "OK")
        for token in revoked:
            self.assertEqual(self.results(node, token), REFUSED)
            self.assertNotIn(token, node.log_text())

    def test_a_jwt_ends_in_each_spelling_and_with_its_connections(self):
        node, token, other = self.started(), self.token(jti="1"), self.token(jti="2")
        wires = self.wire(node), self.wire(node), self.wire(node)
        self.assertEqual([wires[0].login(token), sasl_plain(wires[1], "$token", token), wires[2].login(other)], [0] * 3)
        self.assertEqual(self.results(node, mirrored(token)), ACCEPTED)

        self.command(node, token, "logout")
        self.assertEqual(
            [self.results(node, each) for each in (token, mirrored(token), other)], [REFUSED, REFUSED, ACCEPTED]
        )
        self.assertEqual([wire.is_served() for wire in wires], [False, False, True])

    def test_what_is_no_logout(self):
        node = self.started(options=PLAIN + 'anonymous = "allow";')
        admin = self.new_login(node, "admin")
        self.assertEqual(self.caller(node, tls=False).code("Logout"), "INVALID_ARGUMENT")
        self.cli(node, "logout", options=["--user", "admin", "--password-file", self.password_file], status=2)

        self.assertEqual(act(node, "logout", {}, {"StreamIt-Action": None}, admin.token.encode())[0], 403)
        self.assertEqual(act(node, "logout", {}, body=b"forged")[0], 401)
        self.assertEqual(self.get(node, "/console/logout", token=admin.token, scheme="http")[0], 404)
        self.assertEqual(admin.code("ListUsers"), "OK")

    def test_quotas_are_kept_apart(self):
        node = self.started()
        admin = self.new_login(node, "admin")
        self.new_login(node, "admin", admin).call("Logout")
        admin.call("AlterQuota", name="User:admin", producer_byte_rate=1000)
        self.assertEqual([quota.name for quota in admin.call("ListQuotas").quotas], ["User:admin"])

    def test_one_user_cannot_fill_the_metadata(self):
        node = self.started()
        caller = self.caller(node, tls=False)
        for number in range(1000):
            caller.token = self.token(jti=str(number), exp=time.time() + 86400)
            caller.call("Logout")

        caller.token = self.token(jti="more")
        self.assertEqual([caller.code("Logout"), caller.code("ListTopics")], ["RESOURCE_EXHAUSTED", "OK"])
        self.assertEqual(self.new_login(node, "admin").code("Logout"), "OK")


class Cluster(LogoutCase, cluster.ClusterCase):
    def test_a_node_that_was_down_refuses_the_token_too(self):
        nodes = self.cluster()
        config = self.config(PLAIN, base=nodes[1].config)
        for node in nodes.nodes.values():
            node.config = config
        first = self.caller(nodes.start()[1], tls=False)
        harness.until("the superuser can log in", lambda: first.code("Login", user="admin", password=PASSWORD) == "OK")
        kept = self.new_login(nodes[1], "admin", first.login("admin"))

        def codes(node):
            caller = self.caller(node, tls=False)
            for caller.token in kept.token, first.token:
                yield caller.code("ListUsers")

        # The last node joins after the cluster has the feature level of logouts.
        for node in nodes.running:
            harness.until("the node has joined", lambda: node.events("node_joined"))
        nodes[3].kill()
        harness.until("the token is revoked", lambda: first.code("Logout") in ("OK", STRANGER))
        nodes[3].start()
        for node in nodes.running:
            harness.until("the node refuses only that token", lambda: list(codes(node)) == ["OK", STRANGER])


if __name__ == "__main__":
    harness.main()
