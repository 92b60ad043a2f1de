#!/usr/bin/env tests/python
"""Dead letters that go to another node, with the rights of the principal that has set them up."""

import cluster
import harness
import kafka_queue
import kafka_wire
import record_batch
from kafka_security import ALTER_CONFIGS, DENY, GROUP, READ, TOPIC, WRITE, KafkaSecurityCase, Refused, Wire, rule
from kafka_wire import Error

EVES_HOST = "127.0.0.77"
SETTINGS = {
    "share.auto.offset.reset": "earliest",
    "share.delivery.count.limit": 1,
    "errors.deadletterqueue.topic.name": "dead",
    "errors.deadletterqueue.copy.record.enable": "true",
}


class DeadLetters(KafkaSecurityCase, cluster.ClusterCase):
    def login(self, address, user="admin"):
        source = (EVES_HOST, 0) if user == "eve" else None

        def attempt():
            try:
                return self.enterContext(Wire(address, source_address=source)).login(user)
            except (Refused, kafka_wire.Closed):  # the node has not joined yet
                return None

        return harness.until(f"{user} has logged in", attempt)

    def test_they_wait_for_the_rights_of_their_principal(self):
        def alter():
            return kafka_queue.set_settings(nodes[1].kafka, "g", SETTINGS, lambda address: self.login(address, "eve"))

        def letters():
            answer = reader.call(
                "Fetch", 12, topics=[{"topic": "dead", "partitions": [{"partition_max_bytes": 1 << 20}]}]
            )
            return kafka_wire.records_of(answer["responses"][0]["partitions"][0]["records"])

        nodes = self.cluster(sets=["broker.offsets_partitions=1"])
        config = self.config(nodes[1].config)
        for node in nodes.nodes.values():
            node.config = config
        nodes.start()
        admin, reader, _ = (self.login(nodes[node_id].kafka) for node_id in (1, 2, 3))
        harness.until("the user is created", lambda: admin.set_user("eve") == Error.NONE)
        self.assertEqual(alter(), Error.GROUP_AUTHORIZATION_FAILED)
        self.assertEqual(
            admin.create(rule(GROUP, "g", ALTER_CONFIGS), rule(TOPIC, "t", READ, host=EVES_HOST)),
            [Error.NONE, Error.NONE],
        )
        harness.until("the new cluster takes the settings", lambda: alter() == Error.NONE)
        topics = [
            {"name": name, "num_partitions": -1, "replication_factor": -1, "assignments": [{"broker_ids": ids}]}
            for name, ids in (("t", [1]), ("dead", [2, 3]))
        ]
        self.assertEqual(
            [row["error_code"] for row in admin.call("CreateTopics", 6, topics=topics)["topics"]],
            [Error.NONE, Error.NONE],
        )
        records = [record_batch.Record(key=b"k%d" % i, value=b"%d" % i * 100000) for i in range(3)]
        data = [{"name": "t", "partition_data": [{"records": record_batch.encode(records, codec=record_batch.GZIP)}]}]
        self.assertEqual(
            admin.call("Produce", 9, acks=-1, timeout_ms=60000, topic_data=data)["responses"][0]["partition_responses"][
                0
            ]["error_code"],
            Error.NONE,
        )

        with kafka_queue.Worker(nodes.kafka, "g", ["t"], self.login) as worker:
            for delivery, kind in zip(worker.take(3), (kafka_queue.REJECT, kafka_queue.ACCEPT, kafka_queue.RELEASE)):
                self.assertEqual(worker.acknowledge([delivery], kind), [delivery])
        self.assertIn("User:eve may not write", str(nodes[1].wait_log("queue_dead_letters_failed")))
        self.assertEqual(letters(), [])

        # Both nodes use the address that eve had, not that of the worker or of a node.
        denial = rule(TOPIC, "dead", WRITE, host="127.0.0.1", permission=DENY)
        self.assertEqual(admin.create(rule(TOPIC, "dead", WRITE, host=EVES_HOST), denial), [Error.NONE] * 2)
        harness.until("both dead letters", lambda: len(letters()) >= 2)
        for letter, (offset, message) in zip(
            letters(), ((0, "rejected by a worker"), (2, "share.delivery.count.limit was reached")), strict=True
        ):
            headers = {
                "topic": "t",
                "partition": 0,
                "offset": offset,
                "group": "g",
                "delivery.count": 1,
                "message": message,
            }
            self.assertEqual(
                letter.headers,
                [(f"__dlq.errors.{name}".encode(), str(value).encode()) for name, value in headers.items()],
            )
            self.assertEqual((letter.key, letter.value), (records[offset].key, records[offset].value))

        harness.until(
            "the group is deleted",
            lambda: any(
                self.login(node.kafka).call("DeleteGroups", 2, groups_names=["g"])["results"][0]["error_code"]
                == Error.NONE
                for node in nodes.running
            ),
        )
        answer = reader.call(
            "DescribeConfigs",
            4,
            resources=[
                {"resource_type": kafka_queue.GROUP, "resource_name": "g", "configuration_keys": list(SETTINGS)}
            ],
        )
        self.assertEqual(
            {row["name"]: row["value"] for row in answer["results"][0]["configs"]},
            {key: str(value) for key, value in SETTINGS.items()},
        )


if __name__ == "__main__":
    harness.main()
