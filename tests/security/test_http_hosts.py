#!/usr/bin/env tests/python
"""A rule for one host holds over HTTP, although a listener remembers the logins that it has checked."""

import harness
from http_records import Client, instances
from secured_node import PASSWORD, SecuredNodeCase

ALLOWED, OTHER = "127.0.0.2", "127.0.0.3"


class Hosts(SecuredNodeCase):
    def statuses(self, node, host, login):
        """Those of a write and of a read."""
        client = Client(node, login=login)
        self.addCleanup(client.close)
        client.connection.source_address = host, 0
        return client.post("t", "x").status, client.read("t", "offset=0").status

    def test_another_host_does_not_share_a_login(self):
        base = harness.with_plugins(self.folder, instances())
        node = self.node(config=self.config('allow_plaintext = true; anonymous = "rules";', base=base)).start()
        admin = ["--user", "admin", "--password-file", self.password_file, "--allow-plaintext"]
        self.cli(node, "user", "create", "eve", "--new-password-file", self.password_file, options=admin)
        self.cli(node, "topic", "create", "t", "--partitions", 1, options=admin)

        for user, login in ("eve", ("eve", PASSWORD)), ("anonymous", None):
            rule = ["--principal", user, "--host", ALLOWED, "--allow", "read,write", "--topic", "t"]
            self.cli(node, "acl", "add", *rule, options=admin)

            with self.subTest(user=user):
                for _ in range(2):  # each host also comes after the other
                    self.assertEqual(self.statuses(node, ALLOWED, login), (200, 200))
                    self.assertEqual(self.statuses(node, OTHER, login), (403, 403))


if __name__ == "__main__":
    harness.main()
