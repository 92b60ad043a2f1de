"""The fixture for tests with a provider of passwords beside that of tokens."""

import os
import subprocess

import harness
import oidc_case
from oidc_case import PLAIN
from secured_node import PASSWORD

PLUGINS = os.path.join(harness.BUILD, "tests", "plugins")
HTPASSWD = os.path.join(PLUGINS, "htpasswd.so")


def sasl_plain(wire, user, password):
    wire.call("SaslHandshake", 1, mechanism="PLAIN")
    return wire.call("SaslAuthenticate", 1, auth_bytes=f"\0{user}\0{password}".encode())["error_code"]


class IdentityCase(oidc_case.OidcCase):
    def users(self, **passwords):
        hashes = subprocess.check_output(["openssl", "passwd", "-6", "-salt", "salt", *passwords.values()], text=True)
        return self.write("users", "".join(f"{name}:{text}\n" for name, text in zip(passwords, hashes.split())))

    def config(self, options=PLAIN, superusers='"admin", "Staff:boss"', base=harness.CONFIG, instance="staff"):
        users = self.users(boss=PASSWORD, alice=PASSWORD, bob=PASSWORD, admin="of the file")
        text = harness.read(super().config(options, superusers, base)).decode()
        plugin = f'{instance}: {{ file = "{HTPASSWD}"; path = "{users}"; }};'
        return self.write("node.cfg", text.replace("plugins: {", "plugins: { " + plugin, 1))

    def logins(self, node, user, password=PASSWORD):
        """What Kafka, gRPC and HTTP answer to a password."""
        return (
            sasl_plain(self.wire(node), user, password),
            self.caller(node, tls=False).code("Login", user=user, password=password),
            self.get(node, "/console/topics", user, password, scheme="http")[0],
        )
