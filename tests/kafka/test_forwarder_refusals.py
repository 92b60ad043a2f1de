#!/usr/bin/env tests/python
"""A site names the true cause of whatever its centre does not store: with StreamIt or Kafka as the centre, and with the
system's librdkafka or that of the container image."""

import os
import shlex
import time

import cluster
import forwarder_case
import harness
import kafka_java
import mirrors
import packages
from forwarder_case import ForwarderCase, conditions, numbered, produce, read


class StreamIt(ForwarderCase):
    def open_centre(self):
        """Returns its address."""
        return self.node("centre").start().kafka

    def site_prefix(self):
        return []

    def start(self, to, topics="sales"):
        self.site = self.node(
            "site", config=harness.with_plugins(self.folder, forwarder_case.plugin(to, topics=topics))
        )
        self.site.prefix = self.site_prefix()
        self.site.start()
        for topic in topics.split("|"):
            self.create(self.site, topic, 1, "message.timestamp.after.max.ms=86400000")

    def test_one_command_skips_each_run_of_refused_records(self):
        centre = self.open_centre()
        mirrors.create(centre, "sales", 1, {"cleanup.policy": "compact"})
        self.start(centre)

        records, keyless, ahead = numbered(0, 100), range(20, 23), range(40, 90)
        for i in keyless:
            records[i]["key"] = None
        for i in ahead:
            records[i]["timestamp"] = int(time.time() + 7200) * 1000
        produce(self.site.kafka, "sales", records, **{"linger.ms": 1000})

        for run, reason in (keyless, "failed to validate record"), (ahead, "Check this site's clock"):
            pattern = f"offset {run[0]} of sales-0.*`streamit (.*)`.*{reason}"
            self.cli(self.site, *shlex.split(self.wait_condition("forwarder_record_refused", pattern)[1]))

        self.wait_forwarded()
        self.assert_in_order(read(centre, "sales"), [i for i in range(100) if i not in keyless and i not in ahead])
        skipped = [(event["first"], event["last"]) for event in self.site.events("forwarder_records_skipped")]
        self.assertEqual(skipped, [(21, 22), (41, 89)])
        self.assertFalse(
            [event for event in self.site.events("forwarder_stopped") if "refuses topic" in event["message"]]
        )

    def test_a_skip_does_not_reach_records_that_come_later(self):
        centre = self.open_centre()
        mirrors.create(centre, "sales", 1, {"cleanup.policy": "compact"})
        self.start(centre)

        for offset in range(2):
            produce(self.site.kafka, "sales", [{"value": b"no key"}])
            pattern = f"offset {offset} of sales-0.*`streamit (.*)`"
            self.cli(self.site, *shlex.split(self.wait_condition("forwarder_record_refused", pattern)[1]))
            self.wait_forwarded()
        self.assertEqual(self.site.events("forwarder_records_skipped"), [])


class Kafka(StreamIt):
    def open_centre(self):
        return self.enterContext(kafka_java.Kafka(self.folder)).kafka


class NewLibrary(StreamIt):
    def site_prefix(self):
        library = packages.image_librdkafka()
        os.symlink(library, self.path("librdkafka.so.1"))
        return ["env", f"LD_LIBRARY_PATH={self.folder}:{os.path.dirname(library)}"]


class KafkaNewLibrary(Kafka, NewLibrary):
    pass


class Stalls(ForwarderCase):
    """These wait for real timeouts."""

    def check(self, topics):
        centre = cluster.Cluster(self.folder)
        self.nodes += centre.nodes.values()
        centre.start(1, 2, 3).wait_formed()
        centre.wait_voters()
        mirrors.create(centre.kafka, "sales", 1, {"min.insync.replicas": 3}, replication=3)
        mirrors.create(centre.kafka, "sensors", 1, replication=3)
        centre[3].stop()

        plugin = forwarder_case.plugin(centre.kafka, topics=topics)
        self.site = self.node("site", config=harness.with_plugins(self.folder, plugin)).start()
        produce(self.site.kafka, "sales", numbered(0, 10))

        def reported():
            produce(self.site.kafka, "sensors", numbered(0, 1))
            return conditions(self.site).get("forwarder_topic_refused")

        self.assertRegex(harness.until("it is reported", reported, 120), "topic sales .*Not enough in-sync replicas")
        self.assertEqual(self.site.events("forwarder_away"), [])

        centre[3].start()
        self.wait_forwarded()
        self.assert_in_order(read(centre.kafka, "sales"), range(10))

    def test_a_stuck_topic_beside_one_that_flows(self):
        self.check("sales|sensors")

    def test_a_stuck_topic_alone(self):
        self.check("sales")


if __name__ == "__main__":
    harness.main()
