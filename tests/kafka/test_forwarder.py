#!/usr/bin/env tests/python
"""The plugin forwarder_kafka between a real site and a real centre. Its README has the rules."""

import os
import random
import re
import shlex
import shutil
import time

import confluent_kafka

import certificates
import cluster
import faultfs
import forwarder_case
import harness
from forwarder_case import GROUP, ForwarderCase, conditions, number_of, numbered, produce, read, without_duplicates
from machine import Machine

RANDOM = random.Random(harness.seed())
GZIP = 1
QUICK_RECONNECTS = "reconnect.backoff.max.ms=200"


def noise(size):
    """For `numbered`: bytes that cannot be compressed."""
    return lambda: RANDOM.randbytes(size)


def threads(node):
    """The names of a node's threads."""
    tasks = f"/proc/{node.process.pid}/task"
    names = []
    for task in os.listdir(tasks):
        try:
            names.append(harness.read(f"{tasks}/{task}/comm").decode().strip())
        except OSError:
            pass  # it has ended
    return names


class Records(ForwarderCase):
    def test_records_arrive_unchanged_with_their_origin(self):
        self.start_centre(partitions=5)
        self.start_site()
        stamp = int(time.time() * 1000) - 3600_000
        headers = [("h", b"1"), ("h", b""), ("null", None), ("streamit-origin", b"shop-2/sales/0/0/0")]
        keyed = [
            {"key": b"k%d" % i, "value": b"v", "headers": headers[: i % 5], "timestamp": stamp + i} for i in range(40)
        ] + [{"key": b"", "value": b"", "timestamp": stamp}, {"key": b"gone", "value": None, "timestamp": stamp}]
        looped = {"value": b"back", "headers": [("streamit-origin", b"shop/sales/0/0/0"), *headers]}
        keyless = [{"value": b"%d" % i, "partition": i % 2} for i in range(40)]
        produce(self.site.kafka, "sales", [*keyed, *keyless, looped])
        self.wait_forwarded()

        self.create(self.centre, "direct", 5)
        produce(self.centre.kafka, "direct", keyed)
        arrived = self.read_centre()
        self.assertCountEqual(
            [record[:5] for record in arrived if record.key is not None],
            [(*record[:3], self.all_headers(record), record.timestamp) for record in self.read_centre("direct")],
        )

        for partition in 0, 1:
            own = [record for record in arrived if record.origin[:4] == ("shop", "sales", partition, 0)]
            stored = [record.value for record in read(self.site.kafka, "sales") if record.partition == partition]
            self.assertEqual([record.value for record in own], [stored[record.origin.offset] for record in own])

            without_key = [record for record in own if record.key is None]
            self.assertEqual([number_of(record) for record in without_key], list(range(partition, 40, 2)))
            self.assertEqual(len({record.partition for record in without_key}), 1)

        self.assertEqual(len(arrived), len(keyed) + len(keyless))
        self.assertEqual(self.cli(self.centre, "transaction", "list", "--json").json["transactions"], [])
        self.assertNotIn("librdkafka", harness.read(f"/proc/{self.centre.process.pid}/maps").decode())

    @staticmethod
    def all_headers(record):
        origin = [("streamit-origin", "/".join(map(str, record.origin[:5])).encode())] if record.origin else []
        return record.headers + origin


class Sources(ForwarderCase):
    def test_only_committed_records_are_forwarded(self):
        self.start_centre()
        self.start_site()
        producer = confluent_kafka.Producer({"bootstrap.servers": self.site.kafka, "transactional.id": "till"})
        producer.init_transactions(harness.WAIT_S)
        for first, ends in (0, producer.commit_transaction), (10, producer.abort_transaction):
            producer.begin_transaction()
            for record in numbered(first, first + 10):
                producer.produce("sales", **record)
            producer.flush(harness.WAIT_S)
            ends(harness.WAIT_S)

        def positions():
            rows = self.cli(self.site, "group", "describe", GROUP, "--json", status=None)
            return rows.status == 0 and sum(row["committed"] or 0 for row in rows.json["partitions"])

        harness.until("the commits have passed 20 records and 4 markers", lambda: positions() == 24)
        self.assert_in_order(self.read_centre(), range(10))

    def test_the_schemas_of_a_site_stay_there(self):
        self.start_centre()
        self.start_site(topics=".*")
        for topic in ["_schemas", "_sales"]:
            self.cli(self.centre, "topic", "create", topic)
            self.cli(self.site, "topic", "create", topic)
            produce(self.site.kafka, topic, numbered(0, 1))

        # The forwarder finds topics in the order of their creation.
        self.wait_acknowledged(1)
        described = self.cli(self.site, "group", "describe", forwarder_case.GROUP).out
        self.assertIn("_sales", described)
        self.assertNotIn("_schemas", described)
        self.assertEqual(read(self.centre.kafka, "_schemas"), [])

    def test_a_name_that_matches_no_topic_is_a_problem(self):
        def advice():
            findings = self.cli(self.site, "doctor", "--json", status=None).json["findings"]
            return [(row["severity"], row["what"]) for row in findings if row["name"].startswith("forwarder_")]

        self.start_centre()
        self.start_site(topics=r"sales|ordres|sensors\..*")
        expected = [("problem", "in the option topics of forwarder_kafka, ordres matches no topic yet")]
        harness.until(lambda: f"it is named: {advice()}", lambda: advice() == expected)
        self.assertIn("forwarder_topic_missing", conditions(self.site))
        self.assertEqual(self.site.metric("streamit_forwarder_missing_topics"), 1)

        self.create(self.site, "ordres", 1)
        harness.until("the problem is gone", lambda: not advice())
        (event,) = self.site.events("forwarder_topic_missing")
        self.assertRegex(f"{event['level']} {event['topics']}", "^warn .*ordres$")

    def test_a_missing_topic_is_named_and_stops_no_other(self):
        self.start_centre(partitions=0)
        self.create(self.centre, "shop.sensors.a", 1)
        self.start_site(topics=r"sales|sensors\..*", target="{site}.{topic}", compression="gzip")
        produce(self.site.kafka, "sales", numbered(0, 20))
        self.wait_condition("forwarder_topic_refused", "topic shop.sales .*create that topic")

        for topic in "sensors.a", "sensorsXa":
            produce(self.site.kafka, topic, numbered(0, 20))
        self.wait_forwarded(topic="sensors.a")
        self.assert_in_order(self.read_centre("shop.sensors.a"), range(20))
        self.assertEqual(self.lags(self.site, "sensorsXa"), [])

        # Kafka accepts any sequence number from a new producer, so its first record must travel alone.
        first, *others = self.batches(harness.read(self.centre.segments("shop.sensors.a", 0)[0]))
        self.assertEqual(first["records"], 1)
        self.assertIn(GZIP, [batch["codec"] for batch in others])

        self.create(self.centre, "shop.sales", 2)
        self.wait_forwarded()
        self.assert_in_order(self.read_centre("shop.sales"), range(20))
        self.wait_healthy()

    @staticmethod
    def batches(log):
        while length := int.from_bytes(log[8:12], "big"):
            yield {"codec": log[22] & 7, "records": int.from_bytes(log[57:61], "big")}
            log = log[12 + length :]

    def test_a_refused_record_stops_its_partition_until_the_named_command_skips_it(self):
        self.start_centre("max.message.bytes=20000", partitions=1)
        self.link.target = None
        self.start_site(properties=QUICK_RECONNECTS)
        records = [{**record, "partition": 0} for record in numbered(0, 300, padding=noise(200))]
        records[0]["value"] += RANDOM.randbytes(30000)
        records[200]["value"] += RANDOM.randbytes(30000)
        produce(self.site.kafka, "sales", records)
        self.link.target = self.centre.kafka

        others = []
        for refused in 0, 200:
            command = self.wait_condition("forwarder_record_refused", f"offset {refused} of sales-0.*`streamit (.*)`")
            self.visible(self.site, "the centre refuses a record")
            self.assertIn(command[1], self.cli(self.site, "doctor", status=None).out)

            others.append(1000 + refused)
            produce(self.site.kafka, "sales", [{"key": b"other", "value": b"%d" % others[-1], "partition": 1}])
            harness.until("the other partition goes on", lambda: self.lags(self.site) == [300 - refused, 0])
            self.assert_in_order(self.read_centre(), [*range(1, refused), *others])
            self.cli(self.site, *shlex.split(command[1]))

        self.wait_forwarded()
        self.assert_in_order(self.read_centre(), [*range(1, 200), *range(201, 300), *others])
        self.wait_healthy()

    def test_a_record_that_is_not_valid_is_found_in_its_batch(self):
        self.start_centre("cleanup.policy=compact")
        self.start_site(partitions=1)
        records = numbered(0, 100)
        records[77]["key"] = None
        produce(self.site.kafka, "sales", records)
        self.wait_condition("forwarder_record_refused", "offset 77 of sales-0")

        self.cli(self.centre, "topic", "alter", "sales", "--config", "cleanup.policy=delete", "--yes")
        self.wait_forwarded()
        self.assert_in_order(self.read_centre(), range(100))

    def test_an_absent_centre_and_deleted_records_are_reported(self):
        self.start_centre()
        self.link.target = None
        self.start_site(partitions=1, properties=QUICK_RECONNECTS)
        produce(self.site.kafka, "sales", numbered(0, 100))
        self.wait_condition("forwarder_away", rf"{self.link.address} is away since 20\S+Z .* 100 records wait")
        self.visible(self.site, "a forwarder's centre is away")

        self.cli(self.site, "topic", "delete-records", "sales", "--partition", 0, "--before", 60)
        self.wait_condition("forwarder_records_lost", "deleted 60 records")
        self.visible(self.site, "records were deleted before they were forwarded")
        report = self.cli(self.site, "doctor", status=None).out
        self.assertTrue("is away since" in report and "before they were forwarded" in report, report)

        self.link.target = self.centre.kafka
        self.wait_forwarded()
        self.assert_in_order(self.read_centre(), range(60, 100))
        self.site.wait_log("forwarder_back")


class Options(ForwarderCase):
    def test_wrong_options_are_refused(self):
        for options, reason in [
            ({"to": "centre"}, '"centre" is not HOST:PORT'),
            ({"to": "a:1,b:70000"}, '"b:70000" is not HOST:PORT'),
            ({"to": "user:secret,1@centre:9093"}, "belong in properties"),
            ({"site": "a/b"}, "site: "),
            ({"topics": "sales,sensors"}, "a character that no topic's name has"),
            ({"topics": "s[0-9]{1,2}|sensors/#"}, "a character that no topic's name has"),
            ({"topics": "*"}, "nothing to repeat"),
            ({"topics": "(sales|sensors"}, "a parenthesis without"),
            ({"topics": "sales|s[0-9"}, "a [ without"),
            ({"topics": "sales|_schemas"}, "_schemas, which is never forwarded"),
            ({"target": "{partition}"}, "target: "),
            ({"registry": "centre:8081"}, "registry: expected one URL"),
            ({"registry": "https://user:secret@centre"}, "belong in registry_credentials"),
            ({"registry_credentials": "user:secret"}, "and a URL in registry"),
            ({"registry": "https://centre", "registry_ca_file": "/missing"}, "expected a readable file"),
            ({"properties": "transactional.id=secret"}, "transactional.id is not allowed"),
            ({"properties": "# fast\nacks = 1"}, "acks is not allowed"),
            ({"properties": "message.timeout.ms=1"}, "message.timeout.ms is not allowed"),
            ({"properties": "secret"}, "line 1: expected KEY=VALUE"),
            ({"properties": "sasl.password=secret"}, "sasl.password needs security.protocol"),
            ({"properties": "ssl.key.password=secret"}, "ssl.key.password needs security.protocol"),
            ({"properties": "security.protocol=SASL_SSL"}, "needs sasl.mechanism"),
            ({"properties": "security.protocol=SSL\nssl.ca.location=/secret"}, "ssl.ca.location: cannot read"),
            ({"properties": "ssl.colour=secret"}, "line 1: librdkafka"),
            ({"properties": "sasl.password: secret=="}, "sasl.password needs security.protocol"),
            ({"properties": "sasl.password secret=="}, "line 1: expected KEY=VALUE"),
            ({"properties": "sasl.password=\nsecret=="}, "has no property of this name"),
            ({"properties": "security.protocol=SSL sasl.password=secret"}, "refuses security.protocol"),
            ({"properties": "sasl.mechanism=PLAINsasl.password=secret"}, "sasl.mechanism: expected PLAIN"),
            ({"properties": "sasl.jaas.config=Module required password=secret;"}, "JAAS"),
        ]:
            with self.subTest(options):
                config = harness.with_plugins(self.folder, forwarder_case.plugin(**{"to": "[::1]:1", **options}))
                result = self.daemon("--config", config, "--check")
                self.assertNotEqual(result.status, 0, result)
                self.assertIn(reason, result.err.replace('\\"', '"'))
                self.assertNotIn("secret", result.err)

        valid = r"(?i)s{1,2}|[^], /(]+|[[:alpha:],]*|\(?a|_schemas2|my(_schemas|x)"
        config = harness.with_plugins(self.folder, forwarder_case.plugin("[::1]:1", topics=valid))
        result = self.daemon("--config", config, "--check")
        self.assertEqual(result.status, 0, result)

        site = self.node(config=harness.with_plugins(self.folder, forwarder_case.plugin("[::1]:1", topics="[z-a]")))
        self.assertFalse(site.start(wait=False).wait_started())
        self.assertIn("topics: ", site.log_text())
        site.kill()

    def test_the_rate_has_a_limit(self):
        self.start_centre()
        self.start_site(bytes_per_s=20000)
        began = time.monotonic()
        produce(self.site.kafka, "sales", numbered(0, 50, padding=lambda: bytes(1000)))
        self.wait_acknowledged(50)
        self.assertGreater(time.monotonic() - began, 2)

    def secured(self, name, plugins=""):
        with open(self.path("password"), "w", encoding="ascii") as file:
            file.write("admin's password")
        auth = f'superusers = [ "admin" ]; superuser_password_file = "{self.path("password")}"; allow_plaintext = true;'
        text = harness.read(harness.CONFIG).decode().replace("broker: {", 'broker: { auth = "auth_acl";', 1)
        with open(self.path(f"{name}.cfg"), "w", encoding="utf-8") as file:
            file.write(text.replace("plugins: {", f"plugins: {{ auth_acl: {{ {auth} }}; {plugins}", 1))
        return self.path(f"{name}.cfg")

    def test_users_and_tls(self):
        def admin(node, *args, **options):
            login = ["--allow-plaintext", "--user", "admin", "--password-file", self.path("password")]
            return self.cli(node, *args, options=login, **options)

        def log_in_with(password):
            with open(self.path("centre.properties"), "w", encoding="ascii") as file:
                file.write(f"security.protocol=SASL_SSL\nssl.ca.location={ca.file}\nsasl.mechanism=SCRAM-SHA-512\n")
                file.write(f"sasl.username=shop\nsasl.password={password}\n")

        def reported(text):
            harness.until(text, lambda: text in admin(self.site, "doctor", status=None).out)

        ca = certificates.Authority(self.path("ca"))
        self.start_centre(partitions=0, sets=ca.sets("transport_kafka"), config=self.secured("centre"))
        admin(self.centre, "topic", "create", "sales")
        admin(self.centre, "user", "create", "shop", "--new-password-file", self.path("password"))

        log_in_with("a wrong password")
        forwarder = forwarder_case.plugin(self.link.address, properties=f"file:{self.path('centre.properties')}")
        self.site = self.node("site", config=self.secured("site", forwarder)).start()
        reported("wrong user name or password")

        log_in_with("admin's password")
        admin(self.site, "reload")
        admin(self.site, "topic", "create", "sales")
        admin(self.site, "produce", "sales", data=b"1\n2\n3\n")
        reported("authorization failed")

        admin(self.centre, "acl", "add", "--principal", "User:shop", "--allow", "write", "--topic", "sales")
        self.site.wait_log("forwarder_continues")
        self.assertEqual(admin(self.centre, "consume", "sales", "--from", "beginning", "--count", 3).out, "1\n2\n3\n")
        self.assertNotIn("'s password", self.site.log_text())


class Restarts(ForwarderCase):
    def test_order_holds_through_kills_reloads_and_a_centre_that_restarts(self):
        self.start_centre(bytes_per_s=300_000)
        self.start_site()
        produce(self.site.kafka, "sales", numbered(0, 3000, padding=noise(300)))

        self.wait_acknowledged(100)
        self.site.kill()
        self.site.start()

        self.wait_acknowledged(100)
        self.centre.kill()
        self.centre.start()
        self.link.reset()
        self.wait_forwarded()

        produce(self.site.kafka, "sales", numbered(3000, 4000, padding=noise(300)))
        self.configure(compression="lz4")
        self.cli(self.site, "reload")
        self.wait_forwarded()
        self.assert_in_order(self.read_centre(), range(4000))

    def test_an_orderly_stop_or_reload_sends_nothing_twice(self):
        self.start_centre()
        self.start_site()
        produce(self.site.kafka, "sales", numbered(0, 100))
        self.wait_acknowledged(100)
        self.assertEqual(self.site.stop(), 0)

        self.site.start()
        produce(self.site.kafka, "sales", numbered(100, 200))
        self.wait_acknowledged(100)
        self.configure(compression="none")
        self.cli(self.site, "reload")
        produce(self.site.kafka, "sales", numbered(200, 300))
        self.wait_forwarded()
        self.assertEqual(sorted(map(number_of, self.read_centre())), list(range(300)))

        self.site.config = harness.with_plugins(self.folder, "")
        self.cli(self.site, "reload")
        harness.until("librdkafka has no thread", lambda: not any(n.startswith("rdk:") for n in threads(self.site)))

    def test_a_node_needs_no_name_server(self):
        self.site = self.node(config=harness.with_plugins(self.folder, forwarder_case.plugin("a.hangs.test:9093")))
        self.site.prefix = ["env", "LD_PRELOAD=" + os.path.join(harness.BUILD, "tests", "libhanging_resolver.so")]
        self.site.prefix.append("ASAN_OPTIONS=verify_asan_link_order=0:detect_leaks=0")
        self.site.start()
        self.create(self.site, "sales", 1)
        produce(self.site.kafka, "sales", numbered(0, 1))
        harness.until("the lookup hangs", lambda: "hanging lookup" in threads(self.site))

        harness.with_plugins(self.folder, forwarder_case.plugin("b.hangs.test:9093"))
        self.cli(self.site, "reload")
        harness.until("both lookups hang", lambda: threads(self.site).count("hanging lookup") == 2)
        self.assertEqual(self.site.stop(), 0)

    def test_offsets_that_a_power_cut_has_freed_are_forwarded_again(self):
        if not faultfs.available():
            self.skipTest("this build has no fault layer")
        self.start_centre()
        self.site = self.node("site", config=self.configure(), sets=["broker.flush_policy=onroll"])
        self.site.id = 1
        machine = Machine(self.site, self.folder)
        self.addCleanup(machine.close)
        machine.starts()
        self.create(self.site.start(), "sales", 1)

        # A power cut may spare all records, so repeat it until it has taken some.
        count = 0
        while len(read(self.site.kafka, "sales")) == count:
            produce(self.site.kafka, "sales", numbered(count, count + 200, padding=noise(300)), **{"batch.size": 5000})
            count += 200
            self.wait_forwarded()
            self.site.kill()
            machine.lose_power(RANDOM)
            machine.starts()
            self.site.start()

        produce(self.site.kafka, "sales", numbered(count, count + 300))
        self.wait_acknowledged(300)
        self.wait_forwarded()
        records = without_duplicates(self.read_centre())
        self.assert_in_order(records, range(count + 300))
        self.assertLess(len({record.origin.offset for record in records}), len(records))


class Cluster(ForwarderCase):
    def test_a_site_of_three_nodes_goes_on_while_one_dies(self):
        self.start_centre(bytes_per_s=300_000)
        site = cluster.Cluster(self.folder, sets=["broker.group_session_timeout_ms=6000"])
        for node in site.nodes.values():
            node.config = harness.with_plugins(self.folder, forwarder_case.plugin(self.link.address), node.config)
            self.nodes.append(node)
        site.start(1, 2, 3)
        site.wait_formed()
        site.wait_voters()
        self.create(site[1], "sales", 6)

        def members():
            group = site.ask("group", "describe", GROUP)
            return group and [len(member["partitions"]) for member in group["members"]]

        harness.until("each node has its share", lambda: members() == [2, 2, 2])
        produce(site.kafka, "sales", numbered(0, 3000, keys=50, padding=noise(300)), **{"enable.idempotence": True})
        harness.until("records flow", lambda: self.link.up.carried > 100_000)

        victim = RANDOM.choice([1, 2, 3])
        site[victim].kill()
        harness.until("two nodes have all partitions", lambda: members() == [3, 3])
        produce(site.kafka, "sales", numbered(3000, 3300, keys=50), **{"enable.idempotence": True})
        self.wait_forwarded(site[victim % 3 + 1])
        self.assert_in_order(self.read_centre(), range(3300))


class Links(ForwarderCase):
    """These wait for real timeouts and narrow links."""

    def stored_bytes(self):
        rows = self.cli(self.centre, "topic", "describe", "sales", "--json").json["partitions"]
        return sum(row["bytes"] for row in rows)

    def test_a_backlog_fills_a_narrow_link(self):
        for partitions in 1, 12:
            with self.subTest(partitions=partitions):
                self.start_centre(partitions=partitions, bytes_per_s=32000, delay_s=0.3)
                self.start_site(partitions=12)
                produce(self.site.kafka, "sales", numbered(0, 12000, keys=500, padding=noise(500)))

                # Batches arrive whole, so both measurements follow an acknowledgement.
                self.wait_acknowledged(1)
                began, first = time.monotonic(), self.stored_bytes()
                self.wait_acknowledged(3000)
                share = (self.stored_bytes() - first) / (time.monotonic() - began) / 32000
                print(f"{partitions} partitions: {share:.2f} of the link", flush=True)
                self.assertGreater(share, 0.8)
                for node in self.site, self.centre:
                    node.stop()
                    shutil.rmtree(node.data_dir)

    def test_a_link_that_becomes_narrow_carries_a_large_record(self):
        self.start_centre(partitions=1)
        self.start_site(partitions=1)
        produce(self.site.kafka, "sales", numbered(0, 5000, padding=noise(1000)))
        self.wait_forwarded()

        self.link.bytes_per_s = 16000
        produce(self.site.kafka, "sales", numbered(5000, 5001, padding=noise(1_000_000)))
        carried = self.link.up.carried
        harness.until("it is forwarded", lambda: self.lags(self.site) == [0], timeout=300)
        self.assertLess(self.link.up.carried - carried, 2_000_000)
        self.assert_in_order(self.read_centre(), range(5001))

    def test_dead_and_one_sided_connections_are_replaced(self):
        self.start_centre()
        self.start_site()
        for i, way in enumerate([self.link.down, self.link.up]):
            produce(self.site.kafka, "sales", numbered(200 * i, 200 * i + 100))
            self.wait_forwarded()
            self.link.cut(way)
            produce(self.site.kafka, "sales", numbered(200 * i + 100, 200 * i + 200))
            self.wait_condition("forwarder_away", "100 records wait")
            self.link.heal()
            self.wait_forwarded()
        self.assert_in_order(self.read_centre(), range(400))

    def test_an_idle_forwarder_sends_and_writes_nothing(self):
        def written():
            return re.search(r"^write_bytes.*", harness.read(f"/proc/{self.site.process.pid}/io").decode(), re.M)[0]

        self.start_centre()
        self.start_site("flush.policy=commit")
        produce(self.site.kafka, "sales", numbered(0, 100))
        self.wait_forwarded()

        carried = self.link.up.carried + self.link.down.carried
        time.sleep(75)  # the node itself writes once more, about a minute after its start
        before = written()
        time.sleep(30)
        self.assertEqual([name for name in threads(self.site) if name.startswith("rdk:")], [])
        self.assertEqual(written(), before)
        self.assertLess(self.link.up.carried + self.link.down.carried - carried, 2000)
        self.assertEqual(conditions(self.site), {})

        produce(self.site.kafka, "sales", numbered(100, 200))
        self.wait_forwarded()
        self.assert_in_order(self.read_centre(), range(200))


if __name__ == "__main__":
    harness.main()
