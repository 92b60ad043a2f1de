"""The fixture for tests in which the command line and libstreamit log in."""

import os
from unittest import mock

import certificates
import harness
from client_driver import Driver
from cluster import ClusterCase

PASSWORD = "correct-horse-battery"  # of all users


class LoginCase(ClusterCase):
    """Commands run as the superuser, unless they have --user."""

    def setUp(self):
        super().setUp()
        self.ca = certificates.Authority(self.path("ca"))
        self.password_file = self.file("admin.password", PASSWORD + "\n")
        self.enterContext(
            mock.patch.dict(os.environ, STREAMIT_TLS_CA=self.ca.file, STREAMIT_USER="admin", STREAMIT_PASSWORD=PASSWORD)
        )

    def file(self, name, text):
        with open(self.path(name), "w", encoding="utf-8") as file:
            file.write(text)
        return self.path(name)

    def secure(self, node, **tls):
        plugin = f'auth_acl: {{ superusers = ["admin"]; superuser_password_file = "{self.password_file}"; password_iterations = 4096; }};'
        node.config = self.file(
            f"{node.name}.cfg", harness.read(node.config).decode().replace("\nplugins: {", f"\nplugins: {{ {plugin}")
        )
        node.sets += ["broker.auth=auth_acl", *self.ca.sets("transport_grpc", **tls)]
        return node

    def start(self, *sets, **tls):
        return self.secure(self.node(sets=sets), **tls).start()

    def prepare(self, server, *topic_options):
        """The topic t, with a writer and a reader who have no other rights."""
        self.cli(server, "topic", "create", "t", *topic_options)
        for user, *rule in ("writer", "write"), ("reader", "read", "--group", "g*"):
            self.cli(server, "user", "create", user, "--new-password-file", self.password_file)
            self.cli(server, "acl", "add", "--principal", user, "--topic", "t", "--allow", *rule)

    def driver(self, server, **identity):
        driver = Driver(
            server, tls_ca=self.ca.file, **identity, **({"password": PASSWORD} if "user" in identity else {})
        )
        self.addCleanup(driver.kill)
        self.addCleanup(driver.end)
        return driver

    def refused(self, code, server, *args, **options):
        """The sentence of an error that comes long before the timeout."""
        result = self.cli(server, "--timeout-ms", "10m", *args, status=1, **options)
        self.assertNotIn(PASSWORD, result.out + result.err)
        return self.error(result, code)
