#!/usr/bin/env tests/python
"""Current Kafka clients log in with OAUTHBEARER. The identity provider is oauth2-mock-server from npm."""

import base64
import json
import os
import shutil
import subprocess
import urllib.request

import compatibility
import harness
import kafka_java
import kafka_libraries
import kafka_security
import oidc
from packages import install

LOGIN = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLogin"


class Clients(kafka_security.KafkaSecurityCase):
    def begin(self, lifetime_s=3600):
        folder = install(
            "oauth", ["npm", "install", "--prefix", ".", "--no-audit", "--ignore-scripts", "oauth2-mock-server@9.4"]
        )
        program = shutil.copy(os.path.join(kafka_libraries.SOURCES, "provider.mjs"), folder)
        provider = self.enterContext(harness.spawn(["node", program, str(lifetime_s)], stdout=subprocess.PIPE))
        self.addCleanup(provider.kill)
        issuer = provider.stdout.readline().decode().strip()
        self.token_url = f"{issuer}/token"
        self.host = self.node(config=oidc.with_plugin(self.config(), issuer)).start()
        self.host.wait_log("oidc_keys_fetched")
        self.own("topic", "create", "t")
        self.own("acl", "add", "--principal", "Oidc:app", "--allow", "read,write", "--topic", "t", "--group", "*")

    def token(self):
        request = urllib.request.Request(
            self.token_url,
            b"grant_type=client_credentials",
            {"Authorization": b"Basic " + base64.b64encode(b"app:secret")},
        )
        with urllib.request.urlopen(request, timeout=harness.WAIT_S) as answer:
            return json.load(answer)["access_token"]

    def check(self, name, program):
        self.begin()
        env = {**os.environ, "MECHANISM": "OAUTHBEARER", "PASSWORD": self.token(), "TOKEN_URL": self.token_url}
        outputs = [
            subprocess.run(
                [*program, name, self.host.kafka, *words],
                input="key value\n",
                stdout=subprocess.PIPE,
                text=True,
                env=env,
                timeout=harness.WAIT_S,
                check=True,
            ).stdout
            for words in (["write", "t", "none"], ["read", "t", "1"])
        ]
        self.assertEqual(outputs, ["", "0 0 key value\n"])
        compatibility.record([(name, kafka_libraries.VERSIONS[name], "SASL OAUTHBEARER", "passed")])

    def test_confluent_kafka(self):
        self.check("confluent-kafka", kafka_libraries.python_program())

    def test_aiokafka(self):
        self.check("aiokafka", kafka_libraries.python_program())

    def test_franz_go(self):
        self.check("franz-go", kafka_libraries.go_program())

    def test_java_renews_its_token(self):
        """The producer runs for twice the lifetime of a token."""
        self.begin(lifetime_s=8)
        settings = {
            "security.protocol": "SASL_PLAINTEXT",
            "sasl.mechanism": "OAUTHBEARER",
            "sasl.jaas.config": f"{LOGIN}Module required;",
            "sasl.login.callback.handler.class": f"{LOGIN}CallbackHandler",
            "sasl.oauthbearer.token.endpoint.url": self.token_url,
            "sasl.oauthbearer.client.credentials.client.id": "app",
            "sasl.oauthbearer.client.credentials.client.secret": "secret",
        }
        kafka_java.run(
            f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={self.token_url}",
            "org.apache.kafka.tools.ProducerPerformance",
            "--bootstrap-server",
            self.host.kafka,
            "--topic",
            "t",
            "--num-records",
            160,
            "--throughput",
            10,
            "--record-size",
            10,
            "--command-property",
            *(f"{key}={value}" for key, value in settings.items()),
        )
        self.assertEqual(self.own("consume", "t", "--from", "beginning", "--until-end").summary()["records"], 160)
        compatibility.record(
            [("kafka-clients (Java)", kafka_java.VERSION, "SASL OAUTHBEARER, with tokens that expire", "passed")]
        )


if __name__ == "__main__":
    harness.main()
