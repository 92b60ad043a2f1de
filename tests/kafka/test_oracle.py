#!/usr/bin/env tests/python
"""Kafka as the oracle: the same requests, right and wrong, go to Kafka and to StreamIt in every version of every API.

Each difference between the answers must be in oracle/accepted.py, and each entry there must name a row of
docs/reference/KAFKA_DIFFERENCES.md. The requests are in oracle/.

To work on a handler, keep one Kafka running with `test_oracle.py --serve`, and set the variable that it prints.
STREAMIT_ORACLE_APIS=Fetch,no_rights runs only the scenarios with those APIs or names.
"""

import collections
import os
import re
import signal
import sys
import tempfile
import time

import harness
import kafka_java
import kafka_wire
from oracle import admin, groups, queues, records, security, transactions
from oracle.accepted import ACCEPTED
from oracle.peer import PASSWORDS, SCENARIOS, Peer

SUBJECTS = admin, groups, queues, records, security, transactions  # importing one adds its SCENARIOS
ONLY = os.environ.get("STREAMIT_ORACLE_APIS")


def new_kafka(folder):
    return kafka_java.Kafka(folder, {"auto.create.topics.enable": "false"}, PASSWORDS)


def differences(theirs, ours):
    """Yield the path and both values of each difference, except those that follow from another one: inside an item that
    one side lacks, or beside different error codes."""
    if ("connection" in theirs) != ("connection" in ours):
        yield "connection", theirs.get("connection", "open"), ours.get("connection", "open")
        return
    explained = ()
    for path in sorted({*theirs, *ours}, key=lambda path: path.removesuffix("error_code")):
        values = theirs.get(path, "nothing"), ours.get(path, "nothing")
        if values[0] != values[1] and not path.startswith(explained):
            explained += (path.removesuffix("error_code"),) if path.endswith("error_code") else (path + ".", path + "[")
            yield path, *(str(value)[:200] for value in values)


def run(function, *args):
    peer = Peer(*args)
    try:
        function(peer, peer.version)
        return peer.results()
    finally:
        peer.close()


class Oracle(harness.TestCase):
    def kafka(self):
        """The addresses without and with a login."""
        if os.environ.get("STREAMIT_ORACLE_KAFKA"):
            return os.environ["STREAMIT_ORACLE_KAFKA"].split()
        kafka = new_kafka(self.folder).start()
        self.addCleanup(kafka.stop)
        return kafka.kafka, kafka.kafka_sasl

    def streamit(self, secured):
        sets = ["broker.auto_create_topics=false"]
        if not secured:
            return self.node(sets=sets).start().kafka
        with open(self.path("password"), "w", encoding="utf-8") as file:
            file.write(PASSWORDS["admin"])
        plugin = f'auth_acl: {{ superusers = [ "admin" ]; superuser_password_file = "{self.path("password")}"; allow_plaintext = true; }};'
        text = harness.read(harness.CONFIG).decode().replace("plugins: {", f"plugins: {{ {plugin}", 1)
        with open(self.path("secured.cfg"), "w", encoding="utf-8") as file:
            file.write(text.replace("broker: {", 'broker: { auth = "auth_acl";', 1))
        node = self.node("secured", sets, config=self.path("secured.cfg")).start()
        alice = security.credential("alice", password=PASSWORDS["alice"])
        run(
            lambda peer, _: peer.call("AlterUserScramCredentials", 0, upsertions=[alice]),
            node.kafka,
            True,
            "setup",
            None,
            None,
        )
        return node.kafka

    def compare(self, secured, kafka):
        """@return the versions in which each difference occurs"""
        scenarios = [
            row
            for row in SCENARIOS
            if row[1] == secured and (not ONLY or {row[0], row[2].__name__} & set(ONLY.split(",")))
        ]
        addresses = kafka, scenarios and self.streamit(secured)
        found = collections.defaultdict(list)
        for api, _, function in scenarios:
            with self.subTest(scenario=function.__name__):
                for version in kafka_wire.versions(api) if api else [0]:
                    prefix = f"o{time.time_ns():x}"  # Kafka may have served an earlier run
                    theirs, ours = (run(function, address, secured, prefix, api, version) for address in addresses)
                    for key in theirs:
                        for difference in differences(theirs[key], ours[key]):
                            found[(*key, *difference)].append(version)
        return found

    def test_the_answers_are_the_same(self):
        plain, sasl = self.kafka()
        unused, lines = set(ACCEPTED), []
        for (api, case, path, theirs, ours), versions in {
            **self.compare(False, plain),
            **self.compare(True, sasl),
        }.items():
            text = f"{case}: {path}: Kafka {theirs}, StreamIt {ours}"
            entries = {entry for entry in ACCEPTED if entry[0] == api and re.match(entry[1], text)}
            unused -= entries
            if not entries:
                lines.append(f"{api} {','.join(map(str, versions))}: {text}")
        lines += [f"accepted, but not seen: {entry}" for entry in ACCEPTED if entry in unused and not ONLY]
        if lines:
            self.fail("\n" + "\n".join(lines))

    def test_every_api_has_a_scenario(self):
        self.assertEqual({api for api, _, _ in SCENARIOS if api}, set(kafka_wire.APIS))

    def test_accepted_differences_are_documented(self):
        text = harness.read(os.path.join(harness.ROOT, "docs", "reference", "KAFKA_DIFFERENCES.md")).decode()
        rows = re.findall(r"^\| (.*?) \| (.*?) \| .+ \|$", text, re.M)
        self.assertEqual(
            [
                (api, words)
                for api, _, words in ACCEPTED
                if not any(re.search(rf"\b({api}|all)\b", apis) and words in difference for apis, difference in rows)
            ],
            [],
        )


def serve():
    with tempfile.TemporaryDirectory() as folder, new_kafka(folder) as kafka:
        print(f"export STREAMIT_ORACLE_KAFKA='{kafka.kafka} {kafka.kafka_sasl}'", flush=True)
        signal.pause()


if __name__ == "__main__":
    if sys.argv[1:] == ["--serve"]:
        serve()
    harness.main()
