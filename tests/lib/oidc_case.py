"""The fixture for tests of logins with the tokens of an identity provider."""

import time

import harness
import kafka_wire
import oidc
import secured_node
from kafka_wire import Error
from secured_node import STRANGER

SASL_FAILED, CLOSED = 58, "closed"
PLAIN = "allow_plaintext = true;"


class Wire(kafka_wire.Connection):
    answer = None

    def login(self, token, authorization_id=""):
        """The error code, or CLOSED."""
        try:
            assert self.call("SaslHandshake", 1, mechanism="OAUTHBEARER")["error_code"] == Error.NONE
            self.answer = self.call("SaslAuthenticate", 2, auth_bytes=oidc.sasl_message(token, authorization_id))
        except kafka_wire.Closed:
            return CLOSED
        return self.answer["error_code"]

    def is_served(self):
        self.send("Metadata", 1, topics=[])
        try:
            return bool(self.receive())
        except kafka_wire.Closed:
            return False


class OidcCase(secured_node.SecuredNodeCase):
    def setUp(self):
        super().setUp()
        self.provider = self.enterContext(oidc.Provider(self.ca.node(9)))
        self.token = self.provider.token

    def config(self, options=PLAIN, superusers='"Oidc:root"', base=harness.CONFIG, source=None):
        source = f'ca_file = "{self.ca.file}";' if source is None else source
        return oidc.with_plugin(super().config(options, superusers, base), self.provider.issuer, source)

    def started(self, event="oidc_keys_fetched", **options):
        node = self.node(config=self.config(**options)).start()
        node.wait_log(event)
        return node

    def bearer(self, node, token):
        caller = self.caller(node, tls=False)
        caller.token = token
        return caller

    def wire(self, node):
        return self.enterContext(Wire(node.kafka))

    def results(self, node, token):
        """What Kafka, gRPC and HTTP answer to a token."""
        return (
            self.wire(node).login(token),
            self.bearer(node, token).code("ListTopics"),
            self.get(node, "/console/topics", token=token, scheme="http")[0],
        )

    def metrics(self, node):
        return self.get(node, "/metrics", token=self.token(sub="root"), scheme="http")[1]

    def command(self, node, token, *words, **options):
        return self.cli(
            node, *words, options=["--allow-plaintext", "--token-file", self.write("token", token + "\n")], **options
        )

    def short_lived(self, begin):
        """Call begin(token) with a token of the superuser that expires soon. If the machine is too slow for it, the
        next one lives longer."""
        lifetime_s = 0.7
        while True:
            expires = time.time() + lifetime_s
            begun = begin(self.token(sub="root", exp=expires))
            if time.time() < expires - 0.001:
                return begun
            lifetime_s *= 2


ACCEPTED, REFUSED, RETRY = (0, "OK", 200), (SASL_FAILED, STRANGER, 401), (CLOSED, "UNAVAILABLE", 503)
