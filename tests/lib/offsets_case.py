"""What the tests of offsets and of KIP-848 share: a node with topics, and calls that wait for the coordinator."""

import certificates
import harness
import kafka_wire
from kafka_wire import Error

NOT_READY = (Error.COORDINATOR_LOAD_IN_PROGRESS, Error.COORDINATOR_NOT_AVAILABLE, Error.NOT_COORDINATOR)


def settled(call, code=lambda answer: answer["error_code"]):
    """The first answer of `call` that is not "try again"."""
    return harness.until(
        "the coordinator", lambda: (lambda answer: code(answer) not in NOT_READY and [answer])(call())
    )[0]


class OffsetsCase(harness.TestCase):
    credentials = ()

    def start(self, *sets, plugins=b"", broker=b"", **topics):
        text = harness.read(harness.CONFIG).replace(b"plugins: {", b"plugins: { " + plugins)
        with open(self.path("node.cfg"), "wb") as file:
            file.write(text.replace(b"broker: {", b"broker: { " + broker))
        self.host = self.node(
            sets=[
                "broker.offsets_partitions=1",
                "broker.group_session_timeout_min_ms=600000",
                "broker.group_session_timeout_ms=600000",
                *sets,
            ],
            config=self.path("node.cfg"),
        ).start()
        self.connect()
        for name, partitions in topics.items():
            self.create(name, partitions)

    def start_secured(self, *rules, **topics):
        """The connection is anonymous, and has the `rules`: (operation, resource, name)."""
        ca = certificates.Authority(self.path("ca"))
        root = ca.client("root")
        self.credentials = ["--tls-ca", ca.file, "--tls-certificate", root.certificate, "--tls-key", root.key]
        self.start(
            "broker.auth=auth_acl",
            *ca.sets("transport_grpc", client_certificate="accept"),
            plugins=b'auth_acl: { superusers = [ "Cert:root" ]; anonymous = "rules"; };',
            **topics,
        )
        self.allow(*rules)

    def connect(self):
        self.wire = kafka_wire.Connection(self.host.kafka)
        self.addCleanup(self.wire.close)

    def restart(self):
        self.host.kill()
        self.host.start()
        self.connect()

    def cli_admin(self, *args):
        return self.cli(self.host, *args, options=self.credentials)

    def create(self, name, partitions):
        self.cli_admin("topic", "create", name, "--partitions", partitions)

    def allow(self, *rules):
        for operation, resource, name in rules:
            self.cli_admin("acl", "add", "--principal", "User:anonymous", "--allow", operation, f"--{resource}", name)

    def commit(self, *rows, version=9, group="g", member="", epoch=-1):
        """Commit rows (topic, partition, offset[, metadata]). Returns their error codes."""
        topics = [
            {
                "name": row[0],
                "partitions": [
                    {
                        "partition_index": row[1],
                        "committed_offset": row[2],
                        "committed_leader_epoch": 4,
                        "committed_metadata": row[3] if len(row) > 3 else None,
                    }
                ],
            }
            for row in rows
        ]

        def call():
            answer = self.wire.call(
                "OffsetCommit",
                version,
                group_id=group,
                member_id=member,
                generation_id_or_member_epoch=epoch,
                topics=topics,
            )
            return [p["error_code"] for t in answer["topics"] for p in t["partitions"]]

        return settled(call, lambda codes: next((code for code in codes if code in NOT_READY), Error.NONE))

    def fetch(self, topics=None, version=9, group="g", **member):
        """The answer for one group. `topics` is {name: partitions}, or None for all."""
        fields = {
            "group_id": group,
            "topics": topics and [{"name": name, "partition_indexes": numbers} for name, numbers in topics.items()],
        }

        def call():
            answer = self.wire.call("OffsetFetch", version, groups=[{**fields, **member}], **fields)
            return answer["groups"][0] if version >= 8 else answer

        return settled(
            call,
            lambda answer: answer["error_code"] if version > 1 else answer["topics"][0]["partitions"][0]["error_code"],
        )

    def offsets(self, *args, field="committed_offset", **kwargs):
        answer = self.fetch(*args, **kwargs)
        self.assertEqual(answer.get("error_code", Error.NONE), Error.NONE)
        return {(t["name"], p["partition_index"]): p[field] for t in answer["topics"] for p in t["partitions"]}

    def delete(self, group="g", **topics):
        rows = [
            {"name": name, "partitions": [{"partition_index": n} for n in numbers]} for name, numbers in topics.items()
        ]
        answer = settled(lambda: self.wire.call("OffsetDelete", 0, group_id=group, topics=rows))
        return answer["error_code"] or [p["error_code"] for t in answer["topics"] for p in t["partitions"]]
