#!/usr/bin/env tests/python
"""What an operator sees of queue groups, and does with them: the command line, and the gRPC calls behind it."""

import time

import grpc_client
import harness
import kafka_queue
import kafka_wire
from cluster import ClusterCase
from grpc_client import pb
from queue_states import DEAD_LETTER_TOPIC, fail_all, half_done, wait_for

LOCK = "share.record.lock.duration.ms"


class OneNode(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node(sets=["broker.offsets_partitions=1"]).start()
        self.cli(self.server, "topic", "create", "t")

    def ask(self, *words):
        return self.cli(self.server, *words, "--json").json

    def refused(self, code, *words):
        return self.error(self.cli(self.server, *words, status=1), code)

    def findings(self):
        return {
            row["name"]: row["what"] for row in self.cli(self.server, "doctor", "--json", status=None).json["findings"]
        }

    def test_settings_before_the_group_exists(self):
        self.assertEqual(self.ask("group", "alter", "--name", "q", "--config", f"{LOCK}=2m"), {"name": "q"})
        for wrong in "colour=red", "share.delivery.count.limit=0", "share.isolation.level=read_uncommitted":
            self.assertIn(
                wrong.split("=")[0],
                self.refused("INVALID_ARGUMENT", "group", "alter", "q", "--config", f"{LOCK}=1s", "--config", wrong),
            )
        for words in ["q"], ["q", "--config", LOCK], ["--config", f"{LOCK}=1s"]:
            self.cli(self.server, "group", "alter", *words, status=2)
        group = self.ask("group", "describe", "q")
        self.assertEqual((group["type"], group["state"], group["partitions"]), ("queue", "empty", []))
        self.assertEqual(
            [group["config"][key] for key in (LOCK, "share.delivery.count.limit")],
            [{"value": "120000", "source": "group"}, {"value": "5", "source": "default"}],
        )
        self.assertRegex(
            self.cli(self.server, "group", "describe", "q").out, rf"(?s)has only settings.*{LOCK} +120000 \(2m\) +group"
        )
        self.ask("group", "alter", "q", "--config", f"{LOCK}=")
        self.refused("NOT_FOUND", "group", "describe", "q")

    def test_a_reset_creates_a_queue_group_if_the_name_has_settings(self):
        self.cli(self.server, "produce", "t", data=b"a\nb\n")
        self.ask("group", "alter", "q", "--config", f"{LOCK}=2m")
        self.ask("group", "reset", "--group", "q", "--topic", "t", "--to", 1)
        with kafka_queue.Worker(self.server.kafka, "q", ["t"]) as worker:
            self.assertEqual(worker.take(1)[0].value, b"b")

    def test_the_settings_of_consumers_make_no_queue_group(self):
        self.ask("group", "alter", "c", "--config", "consumer.session.timeout.ms=1m")
        before = self.ask("group", "describe", "c")
        self.ask("group", "reset", "--group", "c", "--topic", "t", "--to", "end")

        for group in before, self.ask("group", "describe", "c"):
            self.assertNotIn("type", group)
            self.assertEqual(group["config"], {"consumer.session.timeout.ms": {"value": "60000", "source": "group"}})
        self.assertRegex(self.cli(self.server, "group", "describe", "c").out, r"consumer.session.timeout.ms +60000")

        self.ask("group", "alter", "c", "--config", "consumer.session.timeout.ms=")
        self.assertNotIn("config", self.ask("group", "describe", "c"))

    def test_describe_reset_and_delete(self):
        half_done(self, self.server, self.server.kafka, "q", "t")
        wait_for(self, self.server, "q", committed=1, end=10, unfinished=2, failed=1, lag=6)
        self.assertRegex(
            self.cli(self.server, "group", "describe", "q").out,
            r"UNFINISHED +DEAD +FAILED\nt +0 +1 +10 +6 +\S+ +2 +0 +1\n",
        )
        (listed,) = self.ask("group", "list")["groups"]
        self.assertGreaterEqual(listed.pop("lag_s"), 0)
        self.assertEqual(listed, {"group": "q", "state": "empty", "members": 0, "type": "queue", "lag": 6})
        self.assertEqual(self.findings()["records_failed"], "queue group q has 1 failed record")
        reset = "group", "reset", "--group", "q", "--topic", "t", "--to", 3
        self.ask(*reset)
        wait_for(self, self.server, "q", committed=3, unfinished=0, lag=7)
        with kafka_queue.Worker(self.server.kafka, "q", ["t"]) as worker:
            self.assertEqual([(got.offset, got.count) for got in worker.take(2)], [(3, 1), (4, 1)])
            self.assertEqual(len(self.ask("group", "describe", "q")["members"]), 1)
            self.refused("PRECONDITION", *reset)
            self.assertRegex(self.refused("PRECONDITION", "group", "delete", "q"), "has 1 worker: .*killed")
        self.ask("group", "delete", "q", "--topic", "t")
        self.assertEqual(self.ask("group", "describe", "q")["partitions"], [])
        self.ask(*reset)
        self.ask("group", "delete", "q")
        self.assertEqual(self.ask("group", "list")["groups"], [])

    def test_consumers_are_refused_and_change_nothing(self):
        half_done(self, self.server, self.server.kafka, "q", "t")
        self.cli(self.server, "topic", "create", "other")
        for words in (
            ["consume", "t"],
            ["consume", "t", "--exec", "cat"],
            ["consume", "other", "--until-end"],
            ["copy", "t", "--to-topic", "other", "--until-end"],
        ):
            self.assertIn("queue group", self.refused("PRECONDITION", *words, "--group", "q"))
        wait_for(self, self.server, "q", committed=1, unfinished=2, lag=6)

    def test_the_log_says_why_a_worker_cannot_join_a_consumer_group(self):
        self.ask("group", "reset", "--group", "c", "--topic", "t", "--to", "end")
        with kafka_wire.Connection(self.server.kafka) as wire:
            answer = wire.call(
                "ShareGroupHeartbeat", 1, group_id="c", member_id="w", member_epoch=0, subscribed_topic_names=["t"]
            )
        self.assertIn("is a consumer group", answer["error_message"])
        self.server.wait_log("group_type_mismatch", group="c")

    def test_alter_group_warns_of_likely_mistakes(self):
        half_done(self, self.server, self.server.kafka, "q", "t")
        self.ask("group", "reset", "--group", "c", "--topic", "t", "--to", "end")
        for group, setting, warning in [
            ("c", f"{LOCK}=1s", "is a consumer group"),
            ("c", f"{LOCK}=", "^$"),
            ("c", "consumer.session.timeout.ms=1m", "^$"),
            ("q", "consumer.session.timeout.ms=1m", "is a queue group"),
            ("q", f"{DEAD_LETTER_TOPIC}=typo", "typo does not exist"),
            ("q", f"{DEAD_LETTER_TOPIC}=t", "no more records of t"),
            ("q", "share.auto.offset.reset=earliest", "group reset"),
            ("new", "share.auto.offset.reset=earliest", "^$"),
            ("new", f"{DEAD_LETTER_TOPIC}=t", "^$"),
        ]:
            self.assertRegex(self.cli(self.server, "group", "alter", group, "--config", setting).err, warning)

    def test_doctor_reports_records_that_were_deleted_while_no_worker_ran(self):
        # During a backoff, the leader would notice the deletion itself.
        half_done(self, self.server, self.server.kafka, "q", "t", "share.retry.backoff.ms=0")
        wait_for(self, self.server, "q", committed=1, failed=1)
        self.ask("topic", "delete-records", "t", "--before", 1)
        self.assertNotIn("records_deleted", self.findings())
        self.ask("group", "discard", "q", "--all")
        self.ask("topic", "delete-records", "t", "--before", 10)
        self.assertIn("offset 1 of t-0, which now starts at 10", self.findings()["records_deleted"])
        self.server.wait_log("group_records_skipped", group="q")

    def test_a_deleted_failed_record_is_reported_while_no_worker_runs(self):
        fail_all(self, self.server, self.server.kafka, [b"a", b"b"])
        self.ask("topic", "delete-records", "t", "--before", 1)
        finding = harness.until("doctor has the finding", lambda: self.findings().get("records_deleted"))
        self.assertEqual(finding, "group q, topic t: 1 failed or unfinished record was deleted")
        self.server.wait_log("queue_records_deleted", group="q", records=1)
        self.server.wait_metric("streamit_queue_deleted_records_total", 1)

    def test_doctor_reports_records_that_are_dropped_as_in_kafka(self):
        self.server.sets.append("broker.queue_keep_failed=false")
        self.server.restart()
        half_done(self, self.server, self.server.kafka, "q", "t")
        wait_for(self, self.server, "q", dead=1, failed=0)
        self.assertIn("has given up 1 record", self.findings()["records_dropped"])

    def test_a_new_coordinator_says_why_it_refuses(self):
        half_done(self, self.server, self.server.kafka, "q", "t")
        kafka_queue.Worker(self.server.kafka, "q", ["t"]).crash()
        self.server.restart()
        wait_for(self, self.server, "q", committed=1)
        result = self.cli(self.server, "group", "delete", "q", "--timeout-ms", 3000, status=1)
        self.assertRegex(result.err, r"warning: .*coordinator.*\nerror: UNAVAILABLE: .*coordinator")

    def test_the_defaults_deliver_an_early_job_and_wait_before_a_retry(self):
        self.cli(self.server, "produce", "t", data=b"early\n")
        with kafka_queue.Worker(self.server.kafka, "q", ["t"]) as worker:
            jobs = worker.take(1)
            released = time.monotonic()
            worker.acknowledge(jobs, kafka_queue.RELEASE)
            self.assertEqual([(job.value, job.count) for job in worker.take(1)], [(b"early", 2)])
            self.assertGreaterEqual(time.monotonic() - released, 1)

    def test_failed_records_outlive_a_restart(self):
        fail_all(self, self.server, self.server.kafka, [b"a", b"b", b"c", b"d"])
        self.server.restart()
        self.assertEqual(self.findings()["records_failed"], "queue group q has 4 failed records")
        self.assertIn("4 records have failed", self.cli(self.server, "group", "describe", "q").out)

        one = ["--topic", "t", "--partition", 0, "--offset"]
        self.assertEqual(self.cli(self.server, "group", "discard", "q", *one, 1).out, "discarded 1 failed record\n")
        self.assertRegex(self.cli(self.server, "group", "failed", "q").out, r"\nt +0 +0 +1\nt +0 +2 +2\n$")
        self.refused("NOT_FOUND", "group", "retry", "q", *one, 1)
        self.refused("NOT_FOUND", "group", "retry", "q", "--topic", "typo")
        for words in ["discard", "q"], ["retry", "q", "--offset", 0], ["retry", "q", "--partition", 0], ["failed"]:
            self.cli(self.server, "group", *words, status=2)

        with kafka_queue.Worker(self.server.kafka, "q", ["t"]) as worker:
            self.assertEqual(self.ask("group", "retry", "q")["records"], 3)
            jobs = worker.take(3)
            self.assertEqual([(job.value, job.count) for job in jobs], [(b"a", 1), (b"c", 1), (b"d", 1)])
            worker.acknowledge(jobs)
        self.assertEqual(self.ask("group", "failed", "q"), {"group": "q", "records": 0, "runs": []})
        self.assertFalse({"records_failed", "records_dropped"} & set(self.findings()))

    def test_a_list_of_failed_records_has_more_runs_than_one_response(self):
        self.ask("group", "alter", "q", "--config", "share.delivery.count.limit=1")
        self.cli(self.server, "produce", "t", "--size", 1, "--count", 2200)
        with kafka_queue.Worker(self.server.kafka, "q", ["t"]) as worker:
            jobs = worker.take(2200)
            worker.acknowledge(jobs[::2])
            worker.acknowledge(jobs[1::2], kafka_queue.RELEASE)
        wait_for(self, self.server, "q", failed=1100)
        listed = self.ask("group", "failed", "q")
        self.assertEqual((listed["records"], [run["offset"] for run in listed["runs"]]), (1100, [*range(1, 2200, 2)]))
        self.assertEqual(self.ask("group", "discard", "q", "--all")["records"], 1100)

    def test_doctor_says_why_dead_letters_fail(self):
        half_done(self, self.server, self.server.kafka, "q", "t", f"{DEAD_LETTER_TOPIC}=graveyard")
        self.assertIn("graveyard", harness.until("doctor has the finding", lambda: self.findings().get("dead_letters")))
        wait_for(self, self.server, "q", unfinished=3, dead_waiting=1, dead=0)
        self.assertIn("1 dead letter is not written yet", self.cli(self.server, "group", "describe", "q").out)
        self.cli(self.server, "topic", "create", "graveyard")
        wait_for(self, self.server, "q", unfinished=2, dead_waiting=0, dead=1)
        harness.until("doctor has no finding", lambda: not {"dead_letters", "records_dropped"} & set(self.findings()))


class Cluster(ClusterCase):
    def test_failed_records_outlive_a_failover(self):
        nodes = self.cluster(sets=["broker.offsets_partitions=1"])
        nodes.start().wait_formed()
        self.cli(nodes.servers, "topic", "create", "t")
        fail_all(self, nodes.servers, nodes.kafka, [b"a", b"b"])
        for node in nodes.nodes.values():
            with grpc_client.Client(node) as client:
                self.assertEqual(
                    client.api.FailedRecords(pb.FailedRecordsRequest(group="q", topic="t")),
                    pb.FailedRecordsResponse(count=2, runs=[{"first": 0, "last": 1}]),
                )

        nodes.leader("t", 0).kill()
        self.assertEqual(self.cli(nodes.servers, "group", "failed", "q", "--json").json["records"], 2)
        self.cli(nodes.servers, "group", "retry", "q")
        with kafka_queue.Worker(nodes.kafka, "q", ["t"]) as worker:
            self.assertEqual([job.value for job in worker.take(2)], [b"a", b"b"])

    def test_any_node_answers_on_both_transports(self):
        nodes = self.cluster(sets=["broker.offsets_partitions=1"])
        nodes[2].sets.append("plugins.transport_grpc.file=transport_grpc_core.so")
        nodes.start().wait_formed()
        self.cli(nodes.servers, "topic", "create", "t")
        half_done(self, nodes.servers, nodes.kafka, "q", "t")
        wait_for(self, nodes.servers, "q", failed=1, lag=6)
        for number, node in nodes.nodes.items():
            with grpc_client.Client(node) as client:

                def describe():
                    group = client.api.DescribeGroup(pb.DescribeGroupRequest(group="q"))
                    return (
                        any(
                            (row.key, row.value, row.source) == (LOCK, f"{number}000", pb.CONFIG_GROUP)
                            for row in group.config
                        )
                        and group
                    )

                client.api.AlterGroup(pb.AlterGroupRequest(group="q", config=[{"key": LOCK, "value": f"{number}s"}]))
                client.api.AlterGroup(
                    pb.AlterGroupRequest(group="q", config=[{"key": LOCK, "reset": True}], validate_only=True)
                )
                group = harness.until("the coordinator has the setting", describe)
                self.assertEqual(
                    group.partitions[0].queue,
                    pb.QueueProgress(delivered_end=6, unfinished=2, failed=1, lag=6, lag_known=True),
                )
                self.assertEqual(
                    [(row.group, row.type) for row in client.api.ListGroups(pb.ListGroupsRequest()).groups],
                    [("q", pb.GROUP_QUEUE)],
                )


if __name__ == "__main__":
    harness.main()
