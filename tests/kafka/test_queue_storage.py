#!/usr/bin/env tests/python
"""Queue groups with logs that are lost, compacted or validated."""

from offsets_case import OffsetsCase, harness, kafka_wire, settled

from kafka_queue import REJECT, RELEASE, Worker, set_settings
from kafka_wire import Error


class Storage(OffsetsCase):
    def produce(self, values):
        data = [{"name": "t", "partition_data": [{"records": kafka_wire.batch(values)}]}]
        self.assertEqual(
            self.wire.call("Produce", 9, acks=-1, topic_data=data)["responses"][0]["partition_responses"][0][
                "error_code"
            ],
            Error.NONE,
        )

    def worker(self, group="g"):
        return Worker(self.host.kafka, group, ["t"])

    def take(self, count, group="g"):
        with self.worker(group) as worker:
            return [delivery.offset for delivery in worker.acknowledge(worker.take(count))]

    def reset(self, group, offset):
        topics = [{"topic_name": "t", "partitions": [{"start_offset": offset}]}]
        answer = settled(lambda: self.wire.call("AlterShareGroupOffsets", 0, group_id=group, topics=topics))
        self.assertEqual(answer["responses"][0]["partitions"][0]["error_code"], Error.NONE)

    def test_a_topic_in_memory_is_delivered_from_its_beginning_after_a_restart(self):
        self.start()
        self.cli_admin("topic", "create", "t", "--config", "storage=storage_memory")
        self.produce([b"old"] * 5)
        self.cli_admin("topic", "delete-records", "t", "--before", 2)
        for group in ("earliest", "latest"):
            self.assertEqual(set_settings(self.host.kafka, group, {"share.auto.offset.reset": group}), Error.NONE)
            self.worker(group).close()
        self.reset("reset", 3)
        self.reset("working", 3)
        self.assertEqual(self.take(1, "working"), [3])
        self.restart()
        self.produce([b"new"] * 8)
        for group in ("earliest", "latest", "reset", "working"):
            self.assertEqual(self.take(2, group), [0, 1], group)
        self.reset("reset", 6)
        self.assertEqual(self.take(2, "reset"), [6, 7])

    def test_the_state_survives_the_compaction_of_the_offsets(self):
        self.start("broker.compaction_interval_ms=50", t=1)
        with self.worker() as worker:
            self.produce([b"v"] * 20)
            for delivery in worker.take(20):
                self.assertTrue(worker.acknowledge([delivery], *([RELEASE] if delivery.offset in (3, 11) else [])))
        self.cli_admin("topic", "alter", "--defaults", "--config", "max.compaction.lag.ms=50")
        self.host.wait_log("compacted", topic="__consumer_offsets")
        answer = self.wire.call(
            "Fetch", 12, topics=[{"topic": "__consumer_offsets", "partitions": [{"partition_max_bytes": 1 << 20}]}]
        )
        self.assertIn(len(kafka_wire.records_of(answer["responses"][0]["partitions"][0]["records"])), range(3, 6))
        self.restart()
        self.produce([b"v"])
        with self.worker() as worker:
            self.assertEqual(
                [(delivery.offset, delivery.count) for delivery in worker.take(3)], [(3, 2), (11, 2), (20, 1)]
            )

    def test_a_dead_letter_that_a_validator_refuses_waits(self):
        def letters():
            return self.cli_admin("consume", "dead", "--from", "beginning", "--until-end").out.split()

        self.start(plugins=b'v: { file = "validator_json.so"; };', t=1)
        self.cli_admin("topic", "create", "dead", "--config", "validator=v")
        settings = {"errors.deadletterqueue.topic.name": "dead", "errors.deadletterqueue.copy.record.enable": "true"}
        self.assertEqual(set_settings(self.host.kafka, "g", settings), Error.NONE)
        with self.worker() as worker:
            self.produce([b"1", b"bad", b"3"])
            self.assertTrue(worker.acknowledge(worker.take(1), REJECT))
            harness.until("the valid dead letter", lambda: letters() == ["1"])
            self.assertTrue(worker.acknowledge(worker.take(1), REJECT))
            self.assertRegex(str(self.host.wait_log("queue_dead_letters_failed")), "not JSON.*without a validator")
        self.assertEqual(self.take(1), [2])
        self.cli_admin("topic", "alter", "dead", "--config", "validator=")
        harness.until("the other dead letter", lambda: letters() == ["1", "bad"])


if __name__ == "__main__":
    harness.main()
