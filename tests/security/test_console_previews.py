#!/usr/bin/env tests/python
"""The console applies what it has shown, or asks again, although the cluster changes while a dialog is open."""

import json
import unittest

import browser
import harness
from console_actions import act, basic
from console_checks import HOUR_MS, ConsoleChecks, ago, open_transaction
from registry_case import Api, record
from schema_registry import framed
from secured_node import PASSWORD


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Previews(ConsoleChecks):
    def test_all(self):
        self.run_checks()

    def setting(self, topic, key):
        return self.do(f"topic describe {topic} --json").json["config"][key]["value"]

    def committed(self, group):
        return [row["committed"] for row in self.do(f"group describe {group} --json").json["partitions"]]

    def stored(self, topic):
        return self.do(f"consume {topic} --until-end --format json --schema-registry ''").json_lines

    def register(self, subject, text, **more):
        with Api(self.host, "admin", PASSWORD) as api:
            return api.register(subject, text, **more)

    def check_a_shorter_retention(self):
        keys = self.keys
        self.do("topic create aged")
        self.send("aged", [{"value": "x", "timestamp": ago(hours)} for hours in (5, 4, 3, 0)])
        self.open("topic=aged")

        self.assertEqual(keys.do("Configure", **{"retention.ms": "2 h"}), "")
        self.assertIn("up to 3 of 4 records at once", self.text("#loss"))
        keys.fill(**{"retention.ms": "3600"})
        self.assertEqual((keys.submit(), keys.submit()), ("", ""))
        self.assertRegex(self.text("#loss"), "up to 4 of 4 records.*kept for 3600ms")

        self.send("aged", [{"value": "late"}] * 50)
        keys.fill(confirm="aged")
        self.assertEqual(keys.submit(), "")
        self.assertRegex(self.text("#loss"), "has changed.*up to 54 of 54")

        self.do("topic alter aged -c retention.ms=30d")
        self.assertIn("retention.ms changed while", keys.submit())
        self.assertEqual(keys.preview(), [["retention.ms", "30 days", "3600 ms"]])
        self.assertEqual((keys.submit(), self.setting("aged", "retention.ms")), ("", str(720 * HOUR_MS)))
        self.assertEqual(
            (keys.submit(), self.setting("aged", "retention.ms")), ("Changed retention.ms of aged.", "3600")
        )

    def check_other_settings_that_delete(self):
        keys = self.keys
        self.do("topic create mixed -c retention.ms=-1")
        self.send(
            "mixed",
            [{"key": key, "value": "x", "timestamp": ago(200 - 99 * i)} for i, key in enumerate(("k", None, None))],
        )

        for fields, expected in (
            ({"retention.ms": ""}, "up to 1 of 3 records.*kept for 7d"),
            ({"retention.bytes": "10 bytes"}, "up to 3 of 3 records.*newest 10 bytes"),
            ({"cleanup.policy": "compact"}, "compaction deletes 2 records without a key"),
        ):
            self.open("topic=mixed")
            self.assertEqual(keys.do("Configure", **fields), "")
            self.assertRegex(self.text("#loss"), expected)

        # The node's refusal comes first, and a change that deletes nothing needs no confirmation.
        keys.fill(**{"min.insync.replicas": "2"})
        self.assertIn("exceeds the replication", keys.submit())
        self.open("topic=mixed")
        self.assertIn("Changed", keys.do("Configure", **{"retention.ms": "30 days", "retention.bytes": "1 GiB"}))

    def check_resetting_offsets(self):
        keys = self.keys
        self.do("topic create read")
        self.send("read", [{"value": "x"}] * 3)
        self.do("group reset g --topic read --to 2")
        self.open("group=g")

        for end, fields in (3, {"to": "an offset", "offset": "999"}), (53, {"to": "the end"}), (103, {"to": "a time"}):
            keys.begin("Reset", **fields)
            self.page.run("document.querySelector('dialog [name=time]').value = '2099-01-01T00:00'")
            self.assertEqual((keys.submit(), keys.preview()[0][3]), ("", str(end)))
            self.send("read", [{"value": "late"}] * 50)
            self.assertEqual((keys.submit(), self.committed("g")), ("Reset 1 offset of g.", [end]))

        keys.do("Reset", to="the beginning")
        self.do("group reset g --topic read --to 7")
        self.assertIn("Preview again", keys.submit())
        self.assertEqual((keys.submit(), keys.preview()), ("", [["read", "0", "7", "0", "reads 7 again"]]))

        self.do("group delete g")
        self.assertIn("no group g", keys.submit())
        self.do("group describe g", status=1)

    def check_purging(self):
        keys = self.keys
        self.do("topic create table -c cleanup.policy=compact")
        self.send("table", [{"key": "k", "value": "x"}] * 3)
        self.open("topic=table")
        keys.begin("Purge")
        self.assertIn("cannot be purged", keys.message())
        self.assertNotIn("This deletes", self.text())
        keys.cancel()

        self.do("topic alter table -c cleanup.policy=compact,delete")
        keys.begin("Purge", confirm="table")
        self.assertIn("deletes up to 3 records", self.text())
        self.assertEqual(keys.submit(), "Deleted up to 3 records of table.")

        self.do("topic create held")
        self.send("held", [{"value": "x"}] * 2)
        producer = open_transaction(self, self.host, "holder", "held")
        self.open("topic=held")
        keys.begin("Purge", confirm="held")
        self.assertRegex(self.text(), "(?s)deletes up to 2 records.*An open transaction keeps up to 1 record")

        # What the preview has left out stays, also if it could be deleted now.
        producer.end(True)
        producer.wait_ended()
        self.assertIn("Deleted up to 2 records", keys.submit())
        self.assertEqual([line["value"] for line in self.stored("held")], ["open"])

    def check_typing_a_record(self):
        keys = self.keys
        self.do("topic create typed")
        self.open("topic=typed")
        keys.begin("Send", key="k")
        self.page.press("Enter")
        self.assertEqual(self.page.run("[document.activeElement.name, document.activeElement.value]"), ["value", ""])

        keys.fill(value="v", headers="source = web \npadded=\\x20a\\x20")
        self.assertIn("offset 0", keys.submit())
        self.open("topic=typed&partition=0&offset=0&open=1")
        self.assertIn("offset 1", keys.do("Send again"))
        headers = [{"name": "source", "value": "web"}, {"name": "padded", "value": " a "}]
        self.assertEqual([line["headers"] for line in self.stored("typed")], [headers] * 2)

    def check_sending_to_a_deleted_topic(self):
        for label, at in ("Send a record", ""), ("Send again", "&partition=0&offset=0&open=1"):
            self.do("topic create gone")
            self.send("gone", [{"value": "x"}])
            self.open(f"topic=gone{at}")
            self.keys.begin(label, value="y")
            self.do("topic delete gone")
            self.assertIn("does not exist", self.keys.submit())

        self.assertEqual(act(self.host, "produce", {"name": "gone", "value_len": 0}, basic("admin"))[0], 404)
        self.do("topic describe gone", status=1)

    def check_sending_with_another_schema(self):
        keys = self.keys
        for topic in "ints", "texts", "plain":
            self.do(f"topic create {topic}")
        ints = self.register("ints-value", record("A", n="int"))
        texts = self.register("texts-value", record("B", s="string"))
        data = framed(ints, b"\2")
        act(self.host, "produce", {"name": "ints", "value_len": len(data)}, basic("admin"), data)
        self.send("plain", [{"value": "text"}])

        for source, has in ("plain", "no schema"), ("ints", f"schema {ints}"):
            self.open(f"topic={source}&partition=0&offset=0&open=1")
            self.assertIn(f"has {has}, but texts uses Avro, schema {texts}", keys.do("Send again", topic="texts"))
        self.assertEqual(self.stored("texts"), [])
        keys.fill(value_format=f"Avro, schema {texts}", value='{"s": "a"}')
        self.assertIn("Sent to texts", keys.submit())

        # The topic gets its schema while the dialog is open.
        self.open("topic=plain")
        keys.begin("Send a record", value="more text")
        self.register("plain-value", record("C", n="int"))
        self.assertIn("has no schema, but plain uses Avro", keys.submit())
        self.assertEqual(len(self.stored("plain")), 1)

    def check_sending_with_a_json_schema(self):
        keys = self.keys
        self.do("topic create orders")
        self.register("amount", json.dumps({"type": "number", "minimum": 0}), schemaType="JSON")
        order = {"type": "object", "required": ["id"], "properties": {"total": {"$ref": "amount.json"}}}
        references = [{"name": "amount.json", "subject": "amount", "version": 1}]
        schema_id = self.register("orders-value", json.dumps(order), schemaType="JSON", references=references)

        self.open("topic=orders")
        self.assertIn("the field id is missing", keys.do("Send a record", value="{}"))
        keys.fill(value='{"id": 1, "total": 5}')
        self.assertIn("offset 0", keys.submit())
        self.open("topic=orders&partition=0&offset=0&open=1")
        self.assertIn("field total: it must be at least 0", keys.do("Send again", value='{"id": 1, "total": -5}'))
        self.assertEqual(len(self.stored("orders")), 1)

        # Bytes that are sent again unchanged are validated too.
        self.do("topic create copies")
        data = framed(schema_id, b'{"total": 5}')
        act(self.host, "produce", {"name": "copies", "value_len": len(data)}, basic("admin"), data)
        self.open("topic=copies&partition=0&offset=0&open=1")
        self.assertIn("the field id is missing", keys.do("Send again", topic="orders"))
        self.assertEqual(len(self.stored("orders")), 1)

    def check_changing_a_password(self):
        keys = self.keys
        self.create_user("bob")
        self.open("users&find=bob")
        self.assertIn("Nothing has changed", keys.do("Password", password=PASSWORD, again=PASSWORD))

        keys.begin("Password", password="another password", again="another password")
        self.do("user delete bob")
        self.assertIn("bob does not exist", keys.submit())
        self.assertNotIn("bob", self.do("user list").out)

    def check_changing_the_quota_of_a_deleted_user(self):
        self.create_user("carol")
        self.do("quota set --principal carol producer_byte_rate=1M")
        self.open("users&find=carol")
        self.keys.begin("Change", producer_byte_rate="2M")
        self.do("user delete carol")
        self.assertIn("removed meanwhile", self.keys.submit())
        self.assertNotIn("carol", self.do("quota list").out)

    def check_new_quotas_and_rules_of_a_deleted_user(self):
        for label, fields, kind in (
            ("Set a quota", {"principal": "dora", "producer_byte_rate": "1M"}, "quota"),
            ("Add rules", {"principal": "dora", "topic": "t"}, "acl"),
        ):
            self.create_user("dora")
            self.open("users&find=dora")
            self.keys.begin(label, **fields)
            self.page.run("document.querySelector('dialog [name=read]')?.click()")
            self.do("user delete dora")
            self.assertIn("dora was deleted meanwhile", self.keys.submit())
            self.assertNotIn("dora", self.do(f"{kind} list").out)

    def check_deleting_topics_that_are_read(self):
        keys = self.keys
        for topic in "tmp-1", "tmp-2":
            self.do(f"topic create {topic}")
        self.start_member("tmp-1", "billing")
        self.open("topics")
        keys.do("Delete by", pattern="tmp-*")
        self.assertEqual(self.text("#readers"), "tmp-1 is being read by the group billing, with 1 member.")

        self.start_member("tmp-2", "late")
        keys.fill(confirm="2 topics")
        self.assertIn("Consumers have started", keys.submit())
        self.assertIn("tmp-2 is being read by the group late", self.text("#readers"))
        self.assertEqual(keys.submit(), "Deleted 2 topics.")

        self.do("topic create single")
        self.open("topic=single")
        keys.begin("Delete", confirm="single")
        self.start_member("single", "later")
        self.assertIn("Consumers have started", keys.submit())
        self.assertEqual((keys.preview(), keys.submit()), ([["later", "1"]], "Deleted the topic single."))

    def check_deleting_topics_that_grow(self):
        keys = self.keys
        for topic in "grows", "many-grows", "many-rests":
            self.do(f"topic create {topic}")
            self.send(topic, [{"value": "x"}] * 10)

        self.open("topic=grows")
        keys.begin("Delete", confirm="grows")
        self.send("grows", [{"value": "late"}] * 50)
        self.assertIn("nothing was deleted", keys.submit())
        self.assertIn("up to 60 records", self.text())
        self.send("grows", [{"value": "busy"}] * 5)
        self.assertEqual(keys.submit(), "Deleted the topic grows.")

        self.open("topics")
        keys.do("Delete by", pattern="many-*")
        self.send("many-grows", [{"value": "late"}] * 50)
        keys.fill(confirm="2 topics")
        self.assertEqual(keys.submit(), "Deleted 1 of 2 topics. Not deleted: many-grows.")
        self.assertIn("up to 60 records", keys.preview()[0][1])
        self.send("many-grows", [{"value": "busy"}] * 5)
        keys.fill(confirm="1 topic")
        self.assertEqual(keys.submit(), "Deleted 1 topic.")

    def check_deleting_a_group_that_was_replaced(self):
        keys = self.keys
        for topic in "first", "second":
            self.do(f"topic create {topic}")

        def replace():
            self.do("group delete again")
            self.do("group reset again --topic second --to 0")

        self.do("group reset again --topic first --to 0")
        self.open("group=again")
        keys.begin("Delete", confirm="again")
        replace()
        self.assertIn("nothing was deleted", keys.submit())
        self.assertEqual((keys.preview()[0][0], keys.submit()), ("second", "Deleted the group again."))

        self.do("group reset again --topic first --to 0")
        self.open("groups")
        keys.do("Delete by", pattern="again")
        replace()
        keys.fill(confirm="1 group")
        self.assertIn("Not deleted: again", keys.submit())
        self.assertIn("now reads second", keys.preview()[0][1])
        keys.fill(confirm="1 group")
        self.assertEqual(keys.submit(), "Deleted 1 group.")


if __name__ == "__main__":
    harness.main()
