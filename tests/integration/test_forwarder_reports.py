#!/usr/bin/env tests/python
"""What an operator sees of forwarder_http: in `streamit doctor`, in metrics and in the log."""

import re
import shlex

import harness
import receiver

GROUP = "streamit.forwarder.forwarder_http"


class Reports(harness.TestCase):
    def start(self, script, topics="orders", **options):
        self.receiver = receiver.Receiver(script)
        self.addCleanup(self.receiver.close)
        plugin = receiver.plugin(self.receiver.url + "?token=hidden", topics, **options)
        self.broker = self.node(config=harness.with_plugins(self.folder, plugin)).start()
        self.cli(self.broker, "topic", "create", "orders", "--partitions", 1)

    def produce(self, *values):
        self.cli(self.broker, "produce", "orders", data=b"".join(b"%d\n" % value for value in values))

    def findings(self):
        found = self.cli(self.broker, "doctor", "--json", status=None).json["findings"]
        self.assertNotIn("hidden", str(found))
        return {row["name"]: row["what"] for row in found if row["name"].startswith("forwarder_")}

    def wait_finding(self, name, pattern):
        return harness.until(
            lambda: f"{name} with {pattern}: {self.findings()}",
            lambda: re.search(pattern, self.findings().get(name, "")),
        )

    def test_a_receiver_that_is_away_or_refuses_the_login(self):
        self.start(lambda request: 401)
        self.receiver.close()
        self.produce(1, 2)
        self.wait_finding("forwarder_away", rf"^the receiver \S+:{self.receiver.port} is away .* 2 records wait")
        self.assertGreater(self.broker.metric("streamit_forwarder_away_seconds"), 0)
        self.assertIn("the option `url`", " ".join(self.cli(self.broker, "doctor", status=None).out.split()))

        self.receiver.open()
        harness.until(lambda: f"the status is shown: {self.findings()}", lambda: "401" in str(self.findings()))

        self.receiver.script = lambda request: 200
        self.assertEqual(self.receiver.wait_values(2), [1, 2])
        harness.until(lambda: f"no finding: {self.findings()}", lambda: not self.findings())
        self.assertEqual(self.broker.metric("streamit_forwarder_records_total"), 2)

    def test_the_named_command_skips_a_refused_record(self):
        self.start(lambda request: 400 if request.values == [2] else 200)
        self.produce(1, 2, 3)
        found = self.wait_finding("forwarder_record_refused", r"offset 1 of orders-0\. To skip it, run `(.*?)`.*400")
        self.assertEqual(self.broker.metric("streamit_forwarder_stopped_partitions"), 1)

        self.cli(self.broker, *shlex.split(found[1])[1:])
        self.assertEqual(self.receiver.wait_values(2), [1, 3])
        harness.until(lambda: f"no finding: {self.findings()}", lambda: not self.findings())

    def test_a_forwarder_that_is_removed_raises_no_alert(self):
        self.start(lambda request: 400, topics="orders|absent")
        self.produce(1)
        self.wait_finding("forwarder_record_refused", "orders-0")
        self.wait_finding("forwarder_topic_missing", "absent")

        harness.with_plugins(self.folder, "")
        self.cli(self.broker, "reload")
        harness.until(lambda: f"no finding: {self.findings()}", lambda: not self.findings())
        for gauge in "stopped_partitions", "missing_topics", "waiting_records":
            harness.until(f"{gauge} is 0", lambda name=gauge: self.broker.metric(f"streamit_forwarder_{name}", 0) == 0)

    def test_dead_letters_are_shown(self):
        def commits():
            rows = self.cli(self.broker, "group", "describe", GROUP, "--json").json["partitions"]
            return {row["topic"]: row["committed"] for row in rows}

        self.start(lambda request: 400 if request.values == [2] else 200, topics=".*", dead_letter_topic="dead")
        self.wait_finding("forwarder_topic_missing", "option dead_letter_topic of forwarder_http, dead matches no")
        self.cli(self.broker, "topic", "create", "dead", "--partitions", 1)

        self.produce(1, 2, 3)
        self.wait_finding("forwarder_dead_letters", "^1 record went to the dead-letter topic dead,.* orders.*400")
        self.visible(self.broker, "a receiver refuses a record")

        # The pattern matches the dead letters too. They are not sent, and are no lag.
        harness.until(lambda: f"all is committed: {commits()}", lambda: commits() == {"orders": 3, "dead": 1})
        self.assertEqual({request.topic for request in self.receiver.requests}, {"orders"})


if __name__ == "__main__":
    harness.main()
