#!/usr/bin/env tests/python
"""No schema ID comes to mean another schema through the mirror, a failover or a restore."""

import shutil
import subprocess

import harness
import mirror_case
from mirrors import create, offset, produce
from registry_case import Api, instances, record
from schema_registry import framed

ROOM, ORDER, PAYMENT = (record(name, number="int") for name in ("Room", "Order", "Payment"))


class Ids(mirror_case.MirrorCommandCase):
    def setUp(self):
        super().setUp()
        config = harness.with_plugins(self.folder, instances())
        self.source, self.target = (self.one_node(name, config=config) for name in ("source", "target"))

    def register(self, node, subject, schema, **more):
        with Api(node) as api:
            return api.register(subject, schema, **more)

    def copy(self, source, target, topics, *args, status=0):
        options = ("--from", source.kafka, "--server", target.server, "--topics", topics, "--until-end")
        return self.mirror_with(*options, *args).end(status).err

    def test_a_topic_stops_at_an_id_that_the_target_has_given_to_another_schema(self):
        for node, second in (self.source, ROOM), (self.target, ORDER):
            self.register(node, "t-value", PAYMENT)
            self.register(node, "other-value", second)

        create(self.source.kafka, "t")
        produce(self.source.kafka, "t", [framed(1), framed(2, b"num"), framed(3), framed(2)])
        self.assertIn("schema ID 2 of t means another", self.copy(self.source, self.target, "t", status=1))
        self.assertEqual(offset(self.target.kafka, "t"), 3)

        self.copy(self.source, self.target, "t", "--ignore-schema-ids")
        self.assertEqual(offset(self.target.kafka, "t"), 4)

    def test_the_type_and_the_references_of_a_schema_count(self):
        for node, unit, kind in (self.source, "cents", "AVRO"), (self.target, "celsius", "JSON"):
            self.register(node, "unit", record("Unit", **{unit: "int"}))
            for subject, name, used in ("middle", "Middle", "Unit"), ("t-value", "Row", "Middle"):
                references = [{"name": used, "subject": used.lower(), "version": 1}]
                self.register(node, subject, record(name, field=used), references=references)
            self.register(node, "u-value", '{"type":"string","title":"u"}', schemaType=kind)

        for topic, number in ("t", 3), ("u", 4):
            create(self.source.kafka, topic)
            produce(self.source.kafka, topic, [framed(number)])
        said = self.copy(self.source, self.target, "t|u", status=1)
        self.assertIn("ID 3 of t means another", said)
        self.assertIn("ID 4 of u means another", said)

    def test_a_topic_stops_at_an_id_that_the_target_may_still_give_out(self):
        create(self.source.kafka, "t")
        produce(self.source.kafka, "t", [framed(77), framed(self.register(self.source, "t-value", ROOM))])
        self.assertIn("ID 1 of t is missing", self.copy(self.source, self.target, "t", status=1))
        self.assertEqual(offset(self.target.kafka, "t"), 1)
        self.copy(self.source, self.one_node("no_registry"), "t")
        self.copy(self.source, self.target, "t|_schemas")

        # Another mirror may copy _schemas, until that topic is opened.
        produce(self.source.kafka, "t", [framed(self.register(self.source, "t-value", record("Room")))])
        self.copy(self.source, self.target, "t")
        self.cli(self.target, "topic", "alter", "_schemas", "--config", "append.mode=conditional")
        produce(self.source.kafka, "t", [framed(2)])
        self.assertIn("ID 2 of t is missing", self.copy(self.source, self.target, "t", status=1))

    def test_a_failover_skips_ids_and_the_return_compares_them(self):
        self.register(self.source, "orders-value", ORDER)
        self.copy(self.source, self.target, "_schemas")
        self.assertEqual(self.register(self.source, "rooms-value", ROOM), 2)
        settings = ("--config", "append.mode=conditional", "--config", "flush.policy=commit")
        self.cli(self.target, "topic", "alter", "_schemas", *settings)

        # A record without a new ID does not make the copy current.
        self.assertEqual(self.register(self.target, "carts-value", ORDER), 1)
        first = self.register(self.target, "payments-value", PAYMENT)
        self.assertGreater(first, 1000)
        self.assertEqual(self.register(self.target, "rooms-value", ROOM), first + 1)

        self.assertIn(f"ID {first} is missing", self.copy(self.target, self.source, "_schemas", status=1))

    def test_a_restored_backup_skips_ids_but_a_restart_does_not(self):
        node = self.source
        self.register(node, "orders-value", ORDER)
        node.stop()
        shutil.copytree(node.data_dir, self.path("backup"))
        self.assertEqual(self.register(node.start(), "rooms-value", ROOM), 2)

        node.stop()
        shutil.rmtree(node.data_dir)
        shutil.move(self.path("backup"), node.data_dir)
        self.assertGreater(self.register(node.start(), "payments-value", PAYMENT), 1000)

    def test_a_backup_that_is_copied_over_the_folder_skips_ids(self):
        node = self.source
        self.register(node, "orders-value", ORDER)
        node.stop()
        subprocess.run(["cp", "-a", node.data_dir, self.path("backup")], check=True)
        subprocess.run(["cp", "-a", self.path("backup") + "/.", node.data_dir], check=True)
        self.assertGreater(self.register(node.start(), "payments-value", PAYMENT), 1000)


if __name__ == "__main__":
    harness.main()
