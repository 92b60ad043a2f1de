#!/usr/bin/env tests/python
"""Transactions, users, rules, quotas, tiered topics and backlogs of earlier releases are whole and still usable.

    test_state.py              check the archives in folders/
    test_state.py --write      add the archives of the version in STREAMIT_BUILD: before its release, and never again

The archives get older, so no check depends on the time since they were written.
"""

import glob
import os
import shutil
import sys

import harness
import kafka_queue
import kafka_security
import mqtt_case
import mqtt_wire
import queue_states
import receiver
import registry_case
from data_folders import FOLDERS, SETS, SMALL, SNAPSHOTS, Folders
from kafka_security import PASSWORD, SHA_256, SHA_512
from kafka_transactions import Producer, codes, settled
from kafka_wire import Error
from mqtt_device import Device

LASTING = [*SETS, "broker.transactional_id_expiration_ms=36500d"]
PROTOCOLS = {"old": False, "new": True}  # Kafka has two for transactions
OTHER_PASSWORD = "another secret password"
ALLOWED, OTHER = "127.0.0.2", "127.0.0.3"
UPLOADED = [f"{number} ".ljust(900, "v") for number in range(60)]


class StateCase(Folders):
    def opened(self, kind, config=harness.CONFIG):
        """For each archive of a kind: a node that has its folder and is not started yet, and written.json."""
        paths = sorted(glob.glob(os.path.join(FOLDERS, f"*-{kind}.tar.xz")))
        self.assertTrue(paths)

        for path in paths:
            print(os.path.basename(path), file=sys.stderr)
            shutil.rmtree(self.path("store"), ignore_errors=True)
            node = self.node(os.path.basename(path), sets=LASTING, config=config)
            yield node, self.extract(path, node)
            self.assertEqual(node.stop(), 0)

    def wire(self, node, **options):
        return self.enterContext(kafka_security.Wire(node.kafka, **options))

    def values(self, node, topic, *args):
        return [row["value"] for row in self.read(node, topic, "--from", "beginning", *args)]

    def committed_values(self, node, topic):
        return self.values(node, topic, "--isolation", "committed")

    def all_values(self, node, topic):
        return self.values(node, topic, "--isolation", "uncommitted")

    def transact(self, producer, topics, value, commit):
        """Write to each topic. With commit=None, the transaction stays open."""
        for topic in topics:
            producer.write(topic, 0, value.encode())
        if commit is not None:
            self.assertEqual(producer.end(commit), [Error.NONE])
            producer.wait_ended()


class Transactions(StateCase):
    """For each protocol, an id has committed, aborted, and left a transaction open, each with an offset of a group."""

    def offset(self, wire, group):
        topics = [{"name": "paid", "partition_indexes": [0]}]

        def stable():
            answer = settled(wire, "OffsetFetch", 7, group_id=group, require_stable=True, topics=topics)
            return not any(codes(answer)) and answer["topics"][0]["partitions"][0]

        return harness.until("the offset is stable", stable)["committed_offset"]

    def write_state(self, *sets):
        node = self.node(sets=[*LASTING, *sets]).start()
        wire, written = self.wire(node), {}
        for topic in "paid", "shipped":
            self.cli(node, "topic", "create", topic, "--partitions=1", *SMALL)

        producers = [Producer(wire, name, new).start(transaction_timeout_ms=60000) for name, new in PROTOCOLS.items()]
        for offset, (outcome, commit) in enumerate({"committed": True, "aborted": False, "open": None}.items(), 1):
            for producer in producers:
                self.assertTrue(producer.new or producer.add_group(producer.id) == [Error.NONE])
                self.assertEqual(producer.commit_offsets(producer.id, ("paid", 0, offset)), [Error.NONE])
                self.transact(producer, ["paid", "shipped"], f"{producer.id} {outcome}", commit)
                written[producer.id] = [producer.producer_id, producer.epoch]

        self.transact(Producer(wire, "last", True).start(), ["paid", "shipped"], "behind the open ones", True)
        return node, written

    def check_state(self, node, written):
        wire = self.wire(node)
        stored = [f"{name} {outcome}" for outcome in ("committed", "aborted", "open") for name in PROTOCOLS]
        visible = [*stored[:2], "behind the open ones"]

        # A new producer aborts the open transaction, unless its timeout has done that.
        producers = [Producer(wire, name, new).start() for name, new in PROTOCOLS.items()]
        for producer in producers:
            producer_id, epoch = written[producer.id]
            self.assertEqual(producer.producer_id, producer_id)
            self.assertGreater(producer.epoch, epoch)
            self.assertEqual(self.offset(wire, producer.id), 1)

            former = Producer(wire, producer.id, producer.new)
            former.producer_id, former.epoch = producer_id, epoch
            self.assertIn(former.end(True)[0], (Error.PRODUCER_FENCED, Error.INVALID_PRODUCER_EPOCH))

        for topic in "paid", "shipped":
            self.assertEqual(self.all_values(node, topic), [*stored, "behind the open ones"])
            self.assertEqual(self.committed_values(node, topic), visible)

        for producer in producers:
            self.transact(producer, ["paid"], "later", True)
        self.assertEqual(self.committed_values(node.restart(), "paid"), [*visible, "later", "later"])

    def write_stopped(self):
        node, written = self.write_state()
        self.assertEqual(node.stop(), 0)
        self.archive("transactions", node, written)

    def write_crashed(self):
        """A power failure, after which the segments lack all that the journal has."""
        node, written = self.write_state("broker.flush_policy=commit")
        node.kill()

        storage = os.path.join(node.data_dir, "storage_mmap")
        journal = b"".join(map(harness.read, glob.glob(os.path.join(storage, "journal*"))))
        cut = set()
        for path in glob.glob(os.path.join(storage, "*", "*.log")):
            batches = batches_of(harness.read(path))
            while batches and batches[-1] in journal:
                batches.pop()
                cut.add(os.path.basename(os.path.dirname(path)).rpartition("-")[0])
            os.truncate(path, sum(map(len, batches)))

        self.assertEqual(cut, {"paid", "shipped", "__consumer_offsets", "__transaction_state"})
        self.archive("crash", node, written)

    def test_after_a_stop(self):
        for node, written in self.opened("transactions"):
            self.check_state(node.start(), written)

    def test_after_a_power_failure(self):
        for node, written in self.opened("crash"):
            node.start().wait_log("journal_replayed")
            self.check_state(node, written)


class Users(StateCase):
    """Some of the entries are in a snapshot of the metadata, and the others in its log."""

    def config(self, options=""):
        config = harness.with_plugins(
            self.folder, f'auth_acl: {{ superusers = [ "admin" ]; allow_plaintext = true; {options} }};'
        )
        text = harness.read(config).decode().replace("broker: {", 'broker: { auth = "auth_acl";', 1)
        with open(config, "w", encoding="utf-8") as file:
            file.write(text)
        return config

    def as_admin(self, node, words, password=OTHER_PASSWORD):
        env = {**os.environ, "STREAMIT_PASSWORD": PASSWORD, "STREAMIT_NEW_PASSWORD": password}
        return self.cli(node, *words.split(), options=["--user=admin", "--allow-plaintext"], env=env)

    def listed(self, node):
        """Users, rules and quotas in Kafka's forms, which do not change."""
        wire = self.wire(node).login("admin")
        return repr([sorted(wire.users().items()), wire.rules(), sorted(map(repr, wire.quotas().items()))])

    def write_users(self):
        with open(self.path("password"), "w", encoding="utf-8") as file:
            file.write(PASSWORD)
        config = self.config(f'superuser_password_file = "{file.name}";')
        node = self.node(sets=SNAPSHOTS[0], config=config).start()

        self.as_admin(node, "user create eve", PASSWORD)
        for words in (
            "topic create shop.orders --partitions=1",
            "topic create shop.secret --partitions=1",
            "topic create local --partitions=1",
            "user create eve --replace",
            "user create gone",
            "acl add --principal eve --allow write --topic shop.*",
            "acl add --principal eve --deny write --topic shop.secret",
            "acl add --principal eve --allow read --group billing",
            "acl add --principal eve --allow write --transactional-id pay*",
            "acl add --principal eve --allow write --topic local",
            "acl add --principal Cert:app --allow describe --cluster --full",
            "acl add --principal gone --allow all --topic *",
            "quota set --principal eve producer_byte_rate=10M request_percentage=250",
            "quota set --for-client-id export consumer_byte_rate=1M",
            "user delete gone",
            "acl remove --principal eve --allow write --topic local",
            f"acl add --principal eve --host {ALLOWED} --allow write --topic local",
        ):
            self.as_admin(node, words)

        token = self.as_admin(node, "login").out.strip()
        self.cli(node, "--allow-plaintext", "logout", env={**os.environ, "STREAMIT_TOKEN": token})

        wire = self.wire(node).login("admin")
        self.assertEqual(wire.set_user("bob", mechanism=2), Error.NONE)
        rule = kafka_security.rule(kafka_security.TOPIC, "local", kafka_security.WRITE, principal="User:bob")
        self.assertEqual(wire.create(rule), [Error.NONE])

        written = {"listed": self.listed(node)}
        self.assertEqual(node.stop(), 0)
        self.archive("users", node, written)

    def check_rights(self, node):
        for host, user, password, mechanism, allowed in (
            (ALLOWED, "eve", OTHER_PASSWORD, "PLAIN", ["shop.orders", "local"]),
            (OTHER, "eve", OTHER_PASSWORD, SHA_256, ["shop.orders"]),
            (OTHER, "bob", PASSWORD, SHA_512, ["local"]),
        ):
            wire = self.wire(node, source_address=(host, 0)).login(user, password, mechanism)
            for topic in "shop.orders", "shop.secret", "local":
                expected = Error.NONE if topic in allowed else Error.TOPIC_AUTHORIZATION_FAILED
                self.assertEqual(wire.produce(topic)[0], expected, (host, user, topic))

        for user, password in ("eve", PASSWORD), ("gone", OTHER_PASSWORD):
            self.assertRaises(kafka_security.Refused, self.wire(node).login, user, password)

    def test_logins_rules_and_quotas(self):
        # Without a file for its password, even the superuser must come from the folder.
        for node, written in self.opened("users", self.config()):
            self.assertEqual(self.listed(node.start()), written["listed"])
            self.check_rights(node)

            self.as_admin(node, "user create later")
            self.wire(node.restart()).login("later", OTHER_PASSWORD)
            self.check_rights(node)


class Tiered(StateCase):
    """The archive has the object store too. Only it has the oldest records, and an aborted transaction among them."""

    def row(self, node):
        return self.cli(node, "topic", "describe", "tiered", "--json").json["partitions"][0]

    def write_tiered(self):
        sets = [*LASTING, "broker.retention_check_interval_ms=100"]
        node = self.node(sets=sets, config=harness.with_store(self.folder)).start()
        tiering = "--config=remote.storage.enable=true", "--config=local.retention.bytes=1"
        self.cli(node, "topic", "create", "tiered", "--partitions=1", *SMALL, *tiering)

        producer = Producer(self.wire(node), "id", True).start()
        self.transact(producer, ["tiered"], "aborted", False)
        self.transact(producer, ["tiered"], "committed", True)
        for first in range(0, len(UPLOADED), 10):
            self.lines(node, "tiered", [{"key": value[:3], "value": value} for value in UPLOADED[first : first + 10]])
        self.cli(node, "topic", "upload", "tiered")
        harness.until("local records are deleted", lambda: self.row(node)["local_start"] > 20)

        self.cli(node, "produce", "tiered", data=b"local\n")
        written = {"records": self.read(node, "tiered", "--from=beginning", "--isolation=uncommitted")}
        self.assertEqual(node.stop(), 0)
        self.archive("tiered", node, written, "store")

    def test_records_are_read_and_uploads_go_on(self):
        for node, written in self.opened("tiered", harness.with_store(self.folder)):
            self.assertGreater(self.row(node.start())["local_start"], 20)
            found = self.read(node, "tiered", "--from=beginning", "--isolation=uncommitted")
            self.assertEqual(found, written["records"])

            self.cli(node, "produce", "tiered", data=b"later\n")
            self.cli(node, "topic", "upload", "tiered")
            self.cli(node.restart(), "topic", "verify-remote", "tiered", "--records")
            self.assertEqual(self.committed_values(node, "tiered"), ["committed", *UPLOADED, "local", "later"])

    def test_a_new_node_restores_the_topic_from_the_objects_alone(self):
        for node, _ in self.opened("tiered", harness.with_store(self.folder)):
            shutil.rmtree(node.data_dir)
            self.cli(node.start(), "topic", "restore", "tiered")
            self.assertEqual(self.committed_values(node, "tiered"), ["committed", *UPLOADED])


class Backlogs(StateCase):
    """What waits for somebody, from version 0.7.0 on: the messages of an MQTT session, the failed records of a queue,
    and the records of forwarder_http. A schema with metadata is stored beside them."""

    NEVER_EXPIRES = 0xFFFFFFFF
    METADATA = {"properties": {"owner": "billing"}}

    def setUp(self):
        super().setUp()
        self.hook = receiver.Receiver()
        self.addCleanup(self.hook.close)
        plugins = mqtt_case.instances() + registry_case.instances() + receiver.plugin(self.hook.url, "devices")
        self.config = harness.with_plugins(self.folder, plugins)

    def device(self, node, name="pump"):
        return Device(mqtt_wire.Connection(node.listeners["transport_tcp"]), name, expiry_s=self.NEVER_EXPIRES)

    def forwarded(self, node):
        group = self.cli(node, "group", "describe", "streamit.forwarder.forwarder_http", "--json", status=None)
        return group.status == 0 and [row["committed"] for row in group.json["partitions"]]

    def write_backlogs(self):
        node = self.node(sets=LASTING, config=self.config).start()
        for topic in "t", "devices":
            self.cli(node, "topic", "create", topic, "--partitions=1", *SMALL)
        queue_states.fail_all(self, node, node.kafka, [b"a", b"b"])
        with registry_case.Api(node) as api:
            api.register("orders", '"int"', metadata=self.METADATA)
            written = {"guid": api.get("/subjects/orders/versions/1")["guid"]}

        device = self.device(node)
        self.assertEqual(device.subscribe("devices/pump/#"), [1])
        self.cli(node, "produce", "devices", "--key-separator==", data=b"pump/speed=1\n")
        self.assertEqual(device.take().value, "1")
        device.leave()
        harness.until("the forwarder has committed", lambda: self.forwarded(node) == [1])

        self.hook.close()
        self.cli(node, "produce", "devices", "--key-separator==", data=b"pump/speed=2\nfan/speed=3\npump/speed=4\n")
        self.assertEqual(node.stop(), 0)
        self.archive("backlogs", node, written)

    def test_each_gets_what_it_has_missed_and_nothing_else(self):
        for node, written in self.opened("backlogs", self.config):
            self.hook.requests.clear()
            device = self.device(node.start())
            self.cli(node, "produce", "devices", "--key-separator==", data=b"pump/speed=5\n")
            self.assertEqual((device.present, device.values_until(5)), (True, ["2", "4"]))
            device.leave()
            self.assertEqual(self.hook.wait_values(4), [2, 3, 4, 5])

            self.assertEqual(self.cli(node, "group", "retry", "q", "--json").json["records"], 2)
            with kafka_queue.Worker(node.kafka, "q", ["t"]) as worker:
                self.assertEqual([job.value for job in worker.take(2)], [b"a", b"b"])

            with registry_case.Api(node) as api:
                self.assertEqual(api.get(f"/schemas/guids/{written['guid']}")["metadata"], self.METADATA)


def batches_of(segment):
    """The bytes of each batch. Padding may follow the last one."""
    batches, pos = [], 0
    while (end := pos + 12 + int.from_bytes(segment[pos + 8 : pos + 12], "big")) <= len(segment) and end > pos + 12:
        batches.append(segment[pos:end])
        pos = end
    return batches


WRITERS = (
    "Transactions.write_stopped",
    "Transactions.write_crashed",
    "Users.write_users",
    "Tiered.write_tiered",
    "Backlogs.write_backlogs",
)

if __name__ == "__main__":
    if sys.argv[1:] == ["--write"]:
        sys.argv[1:] = WRITERS
    harness.main()
