#!/usr/bin/env tests/python
"""The web console with the node's own schema registry: subjects, their versions, and sending JSON as Avro."""

import json
import unittest

import browser
import decode_examples
import harness
from console_case import HOSTILE, RECORDS, ConsoleRequests, InBrowser, rows
from registry_case import Api, instances, record
from schema_registry import framed
from secured_node import SecuredNodeCase

LINES = "Array.from($('schema').children, line => [line.tagName, line.textContent.trim()])"


class Rights(SecuredNodeCase):
    def test_a_user_sees_what_the_rest_api_shows(self):
        node, _, _ = self.populated(*self.ca.sets("registry_http"), base=harness.with_plugins(self.folder, instances()))
        admin = ("--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file)
        for subject, text, *more in (
            ("secret-value", record("Secret", pin="int")),
            ("own-value", record(a="Secret"), "--reference", "Secret=secret-value"),
        ):
            self.cli(node, *admin, "schema", "create", subject, "--file", self.write("r.avsc", text), *more)

        def ask(query):
            since = ""

            def final():
                nonlocal since
                status, body = self.get(node, f"/console/{query}{since}", "eve")[:2]
                reply = json.loads(body)
                since = f"&since={reply['since']}" if "since" in reply else ""
                return not reply.get("retry") and (status, reply)

            return harness.until("the registry has caught up", final)

        self.assertEqual(ask("subjects?find=VALUE"), (200, {"subjects": [["own-value", "AVRO", 1, 2]], "more": False}))
        self.assertEqual([ask(f"subjects?subject={name}")[0] for name in ("secret-value", "secret-key")], [403, 403])
        self.assertEqual(ask("subjects?subject=own-value&version=x")[0], 400)
        self.assertIn("that you may see", ask("schema?topic=own&id=1")[1]["reason"])
        self.assertNotIn("pin", str(ask("schema?topic=own&id=2")[1]["schemas"]))


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Page(InBrowser, ConsoleRequests, harness.TestCase):
    def setUp(self):
        super().setUp()
        config = harness.with_plugins(self.folder, instances())
        self.host = self.node(config=config, sets=["plugins.metrics_prom.console_actions=true"]).start()
        self.cli(self.host, "topic", "create", "t")
        self.api = self.enterContext(Api(self.host))

    def stored(self):
        args = ("--until-end", "--schema-registry", "", "--format", "%k%v", "--delimiter", "")
        return self.cli(self.host, "consume", "t", *args).out_bytes

    def test_subjects_versions_and_their_difference(self):
        page = self.page(self.host, "schemas")
        page.wait("$('subjects')?.innerText.includes('no subjects')")
        self.assertNotIn("_schemas", self.cli(self.host, "topic", "list").out)

        self.api.register("t-value", record(a="int", old="int"))
        self.api.register("t-value", record("R", HOSTILE, a="int", big=("long", (1 << 63) - 1)))
        self.api.register("%3Cimg%20src=x%3E", '"int"')
        self.go(page, schemas=1)
        self.listed(page, "#subjects", ["<img src=x>", "t-value"])
        self.assertEqual(page.run(rows("#subjects"))[1], ["t-value", "t", "Avro", "2", "2"])

        self.tab_to(page, "t-value")
        page.wait("document.querySelector('#schema ins')")
        lines = page.run(LINES)
        self.assertEqual([text for tag, text in lines if tag == "DEL"], ['{"name": "old", "type": "int"}'])
        self.assertIn(["INS", '{"name": "big", "type": "long", "default": 9223372036854775807}'], lines)
        self.assertIn(["SPAN", '{"name": "a", "type": "int"},'], lines)
        self.assertIn("<script>", str(lines))
        self.assertEqual(page.run("document.querySelectorAll('img, main script').length"), 0)

        self.tab_to(page, "Version 1")
        page.wait("$('schema')?.innerText.includes('old') && !document.querySelector('#schema ins, #schema del')")
        self.assertEqual(json.loads(self.command(page, "Print this")), json.loads(record(a="int", old="int")))

        self.go(page, topic="t", tab="schemas")
        self.listed(page, "#subjects", ["Values"])
        self.go(page, subject="missing")
        page.wait("$('error').innerText.includes('no such subject')")
        self.assertEqual(page.complaints(), [])

    def test_json_is_sent_as_avro_or_refused(self):
        self.api.register("t-key", '"string"')
        self.api.register("t-value", record(id="long", note=(["null", "string"], None), big=("long", (1 << 63) - 1)))
        page = self.page(self.host, "topic=t")

        for value, reason in (
            ("word", "not JSON"),
            ("{}", "field id: it is missing"),
            ('{"id": 1, "id": 2}', "duplicate"),
            ('{"id": 1, "nota": "x"}', 'no field "nota"'),
            ('{"id": 1, "note": 5}', "field note: 5 does not fit the type string"),
            ('{"id": 9223372036854775808}', "field id: 9223372036854775808 does not fit"),
        ):
            self.assertIn(reason, self.send(page, value=value))
        self.assertEqual(self.stored(), b"")

        self.assertIn("Sent to", self.send(page, key="17", value='{"id": 9007199254740993}'))
        numbers = decode_examples.long((1 << 53) + 1) + b"\0" + decode_examples.long((1 << 63) - 1)
        self.assertEqual(self.stored(), framed(1, b"\x0417") + framed(2, numbers))
        self.assertIn("Sent to", self.send(page, value="word", value_format="text"))
        page.wait(f"{RECORDS}.map(row => row[6]).join() === 'text,Avro'")

        # Text was chosen for another schema, so that choice is not kept.
        self.api.purge("t-value")
        schema_id = self.api.register(
            "t-value", 'syntax = "proto3"; message M { sint32 n = 1; }', schemaType="PROTOBUF"
        )
        self.assertIn("Sent to", self.send(page, key="", value='{"n": -1}'))
        self.assertTrue(self.stored().endswith(framed(schema_id, b"\0\x08\1")))
        self.assertEqual(page.complaints(), [])


if __name__ == "__main__":
    harness.main()
