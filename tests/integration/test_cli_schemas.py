#!/usr/bin/env tests/python
"""`streamit schema`, and how the command line finds the cluster's own registry (guides/reading-records.md)."""

import base64
import json
import os
import shutil
import subprocess
import uuid
from pathlib import Path

import harness
from registry_case import Api, guid_of, instances, record
from schema_registry import framed
from secured_node import SecuredNodeCase, rule

V1, V2 = record(a="int"), record(a="int", b=("string", ""))
MONEY = 'syntax = "proto3"; package shop; message Money { int32 cents = 1; }'
CART = 'syntax = "proto3"; import "money.proto"; message Cart { shop.Money sum = 1; }'


class Commands(harness.TestCase):
    def begin(self, name="node", listener="port = 0;"):
        config = harness.with_plugins(self.folder, instances(listener=listener))
        self.host = self.node(name, config=config).start()
        self.cli(self.host, "topic", "create", "t")
        return self.host

    def schema(self, *args, **more):
        return self.cli(self.host, "schema", *args, **more)

    def file(self, name, text):
        Path(self.path(name)).write_text(text, encoding="utf-8")
        return self.path(name)

    def create(self, subject, name, text, *args):
        return self.schema("create", subject, "--file", self.file(name, text), "--json", *args).json

    def consume(self, *args):
        return self.cli(self.host, "consume", "t", "--until-end", *args)

    def send(self, *lines, args=(), **more):
        data = "\n".join(map(json.dumps, lines)).encode()
        return self.cli(self.host, "produce", "t", "--format", "json", *args, data=data, **more)

    def test_a_header_names_the_schema(self):
        def line(header, payload, part="value"):
            named = {"name": f"__{part}_schema_id", "value_base64": base64.b64encode(header).decode()}
            return {"value": None, "headers": [named]} | {part: payload}

        def guid_of(subject, name, text):
            self.create(subject, name, text)
            return self.schema("describe", subject, "--json").json["guid"]

        def stored():
            shown = self.consume("--format", "json", "--schema-registry", "").json_lines
            return [{name: one[name] for name in one if name not in ("offset", "timestamp")} for one in shown]

        self.begin()
        avro = guid_of("t-value", "r.avsc", V1)
        protobuf = guid_of("p", "p.proto", 'syntax = "proto3"; message A {} message B { int32 n = 1; }')
        by_avro, by_protobuf = (b"\1" + uuid.UUID(guid).bytes for guid in (avro, protobuf))
        self.send(
            line(by_avro, "\x0e"),
            line(by_protobuf + b"\2\2", "\x08\x09"),
            line(by_protobuf + b"\0", ""),
            line(framed(1, b""), "\x02"),
            line(by_avro, "\x04", "key"),
            line(b"\7", "\x02"),
        )

        shown = self.consume("--format", "json").json_lines
        self.assertEqual([one["value"] for one in shown], [{"a": 7}, {"n": 9}, {}, {"a": 1}, None, "\x02"])
        self.assertEqual([one.get("value_schema_guid") for one in shown[:4]], [avro, protobuf, protobuf, None])
        self.assertEqual((shown[1]["value_message"], shown[4]["key"]), ("B", {"a": 2}))
        self.assertIn("neither a schema id nor a GUID", shown[5]["value_error"])
        self.assertEqual(self.consume("--filter", "a > 5 or n = 9").json_lines, [{"a": 7}, {"n": 9}])

        # The same bytes are stored again. A GUID gets its header, and no header names an earlier schema.
        self.send(*shown, {"value": {"a": 7}, "value_schema_guid": avro.upper()})
        self.assertEqual(stored()[6:], stored()[:6] + stored()[:1])
        self.send(shown[0], args=("--value-schema", 1))
        self.assertEqual(stored()[-1], stored()[3] | {"value": "\x0e"})
        self.assertIn("must be a GUID", self.send({"value": {}, "value_schema_guid": "1"}, status=1).err)

    def test_a_filter_says_what_it_could_not_compare(self):
        self.begin()
        self.create("t-value", "r.avsc", V1)
        unknown, truncated = framed(9, b"\2").decode(), framed(1, b"").decode()
        self.send({"value": {"a": 1}})
        self.send({"value": unknown}, {"value": truncated}, {"value": unknown}, args=("--schema-registry", ""))

        for text in "a = 2", "word", "a != 1":
            self.assertRegex(self.consume("--filter", text).err, "(?s)value at offset 1 of t-0.*not read 3 records")
        self.assertNotIn("warning", self.consume("--filter", "key = k").err)
        self.assertIn("has a time in ISO 8601 in value.a", self.consume("--filter", "a > 2026-12-18").err)

    def test_json_is_moved_into_avro_and_filtered(self):
        self.begin()
        at, label = {"type": "long", "logicalType": "timestamp-millis"}, {"type": "string", "logicalType": "uuid"}
        self.create("t-value", "r.avsc", record(v=["int", "string"], at=at, id=(label, "")))
        self.send({"value": '{"v":5,"at":0}'}, {"value": '{"v":"a","at":%d}' % 2**62}, args=("--value-schema", 1))
        self.send(self.consume("--format", "json").json_lines[0])

        self.assertEqual(self.consume("--filter", "v = 5", "--format", "%o").out.split(), ["0", "2"])
        self.assertIn("not every record", self.consume("--filter", "at > 2027-01-01").err)
        self.assertIn("--whole-file", self.cli(self.host, "produce", "t", data=b'{\n"v": 5}', status=1).err)

    def test_mistakes_in_files_and_subjects_are_named(self):
        self.begin()
        self.assertIn("--type avro", self.schema("create", "s", "--file", self.file("a.json", V1), status=1).err)
        self.assertIn("is empty", self.schema("create", "s", "--file", self.file("a.avsc", ""), status=1).err)

        commands = ("check", "s", "--file", self.file("a.avsc", V1)), ("alter", "s", "--compatibility", "none")
        self.assertEqual(["has no schema yet" in self.schema(*args).err for args in commands], [True] * 2)
        self.create("s", "a.avsc", V1)
        self.assertEqual([self.schema(*args).err for args in commands], [""] * 2)

    def test_a_long_list_takes_few_requests(self):
        """The versions fill more than one page, and one subject lies across its end."""
        expected = []
        with Api(self.begin()) as api:
            for number in range(90):
                name, count = f"s{number:02}", 5 + number % 3
                for version in range(count):
                    last = api.register(name, record(**{f"f{i}": ("int", number) for i in range(version + 1)}))
                expected.append({"name": name, "type": "AVRO", "versions": count, "id": last})

        self.schema("delete", "s01", "--version", 2, "--yes")
        expected[1]["versions"] -= 1
        self.schema("delete", "s02", "--yes")
        del expected[2]

        def requests():
            return sum(value for name, value in self.host.metrics().items() if "http_api_responses_total" in name)

        before = requests()
        self.assertEqual(self.schema("list", "--json").json, {"subjects": expected})
        self.assertIn(requests() - before, range(3, 20))
        self.assertEqual(self.schema("list", "s8?", "--json").json, {"subjects": expected[-10:]})

    def test_the_life_of_a_subject(self):
        self.begin()
        created = [self.create("t-value", "r.avsc", text) for text in (V1, V2, V1)]
        self.assertEqual(created, [{"id": 1, "version": 1}, {"id": 2, "version": 2}, {"id": 1, "version": 1}])
        self.create("a/b ?*", "any.json", '{"type": "object"}')

        first = {"name": "a/b ?*", "type": "JSON", "versions": 1, "id": 3}
        second = {"name": "t-value", "type": "AVRO", "versions": 2, "id": 2}
        self.assertEqual(self.schema("list", "--json").json, {"subjects": [first, second]})
        self.assertEqual(self.schema("list", "t-*").out.split()[4:], ["t-value", "AVRO", "2", "2"])
        completion = self.cli(None, "__complete", "--server", self.host.server, "schema", "delete", "t")
        self.assertEqual(completion.out, "t-value\n")

        shown = self.schema("describe", "t-value", "--version", 1, "--json").json
        guid = guid_of(shown["schema"].encode())
        self.assertEqual(json.loads(shown.pop("schema")), json.loads(V1))
        more = {"version": 1, "id": 1, "versions": [1, 2], "compatibility": "BACKWARD", "references": []}
        more |= {"guid": guid, "metadata": None, "policy": "STRICT", "mode": "READWRITE"}
        self.assertEqual(shown, second | more)
        self.assertIn(f"guid: {guid}\n", self.schema("describe", "t-value", "--version", 1).out)
        self.assertEqual(self.schema("describe", "t-value", "--quiet").json, json.loads(V2))

        bad = self.file("bad.avsc", record(a="int", amount="int"))
        self.schema("check", "t-value", "--file", self.file("good.avsc", record(a="long")))
        self.schema("check", "new", "--file", bad)
        for verb in "check", "create":
            self.assertRegex(self.schema(verb, "t-value", "--file", bad, status=1).err, "(?s)PRECONDITION.*amount")
        self.assertFalse(self.schema("check", "t-value", "--file", bad, "--json", status=1).json["compatible"])

        self.schema("delete", "t-value", "--version", "latest", "--permanent")
        self.assertEqual(self.schema("delete", "t-value", "--json").json["versions"], [1])
        self.assertIn("--permanent", self.schema("delete", "t-value", status=1).err)
        self.schema("delete", "t-value", "--permanent")
        self.schema("delete", "t-value", "--if-exists")
        self.error(self.schema("describe", "t-value", status=1), "NOT_FOUND")

        for args in (
            ("describe",),
            ("describe", "s", "--version", 0),
            ("delete", ".."),
            ("create", "s"),
            ("create", "s", "--file", "schema.txt"),
            ("check", "s", "--file", bad, "--reference", "name"),
        ):
            self.schema(*args, status=2)
        self.error(self.schema("create", "s", "--file", self.file("x.avsc", "{"), status=1), "INVALID_ARGUMENT")

    def test_levels_and_modes(self):
        self.begin()
        self.create("a/b", "r.avsc", V1)

        def alter(*args):
            shown = self.schema("alter", *args, "--json").json
            return shown["compatibility"], shown["policy"], shown["mode"]

        self.assertEqual(alter("--defaults", "--compatibility", "full"), ("FULL", "STRICT", "READWRITE"))
        self.assertEqual(alter("a/b", "--policy", "lenient", "--mode", "readonly"), ("FULL", "LENIENT", "READONLY"))
        self.assertIn("READONLY", self.schema("alter", "a/b", "--compatibility", "none", status=1).err)
        self.assertEqual(alter("a/b", "--compatibility", "NONE", "--mode", "default"), ("NONE", "LENIENT", "READWRITE"))
        self.assertEqual(self.create("a/b", "r.avsc", record(a="string"))["version"], 2)

        self.assertIn("--force", self.schema("alter", "a/b", "--mode", "import", status=1).err)
        self.assertEqual(alter("a/b", "--mode", "import", "--force")[2], "IMPORT")
        for _ in range(2):
            self.assertEqual(alter("a/b", "--compatibility", "default"), ("FULL", "STRICT", "IMPORT"))
        shown = self.schema("describe", "--defaults").out
        self.assertEqual(shown, "defaults: compatibility FULL, policy STRICT, mode READWRITE\n")

        for args in (
            ("s",),
            ("--mode", "readonly"),
            ("s", "--defaults", "--mode", "readonly"),
            ("s", "--compatibility", "back"),
            ("s", "--mode", "readonly", "--force"),
        ):
            self.schema("alter", *args, status=2)

    def test_records_are_encoded_and_decoded_without_an_option(self):
        self.begin()
        self.cli(self.host, "produce", "t", data=b'{"a":0}\n' + framed(7))
        plain = self.consume()
        self.assertEqual(plain.out_bytes, b'{"a":0}\n' + framed(7) + b"\n")
        self.assertNotIn("warning", plain.err)
        self.assertEqual(self.schema("list", "--json").json, {"subjects": []})
        self.assertNotIn("_schemas", self.cli(self.host, "topic", "list").out)

        self.create("t-value", "r.avsc", V1)
        self.cli(self.host, "produce", "t", data=b'{"a":1}')
        self.cli(self.host, "produce", "t", "--value-schema", "latest", data=b'{"a":2}')
        self.cli(self.host, "produce", "t", "--format", "json", data=b'{"value":{"a":3},"value_schema_id":1}')
        self.assertIn("field a", self.cli(self.host, "produce", "t", data=b'{"a":"x"}', status=1).err)
        self.cli(self.host, "produce", "t", "--schema-registry", "", data=b'{"a":"x"}')

        self.create("money", "money.proto", MONEY)
        cart = self.create("cart", "cart.proto", CART, "--reference", "money.proto=money")["id"]
        self.assertIn("reference: money.proto=money:1", self.schema("describe", "cart").out)
        self.cli(self.host, "produce", "t", "--whole-file", data=framed(cart, b"\0\x0a\2\x08\5"))

        expected = [{"a": 1}, {"a": 2}, {"a": 3}, {"a": "x"}, {"sum": {"cents": 5}}]
        self.assertEqual(self.consume("--from", 2).json_lines, expected)
        self.assertIn(framed(1, b"\2"), self.consume("--schema-registry", "").out_bytes)

    def test_json_is_never_sent_as_text_silently(self):
        self.begin()
        self.create("t-value", "r.avsc", V1)
        self.cli(self.host, "produce", "t", data=b' \t{"a":1}')
        for line in b"a", b'[{"a":3}]', b'"a"':
            self.assertIn("the topic has a schema", self.cli(self.host, "produce", "t", data=line, status=1).err)
        self.assertEqual(self.consume("--schema-registry", "").out_bytes, framed(1, b"\2\n"))

        # This copy of the command has no module for registries.
        os.makedirs(self.path("bare/bin"))
        command = [shutil.copy(harness.CLI, self.path("bare/bin")), "produce", "t", "--server", self.host.server]
        env = dict(os.environ, LD_LIBRARY_PATH=os.path.join(harness.BUILD, "lib"))
        done = subprocess.run(command, env=env, input="{}", capture_output=True, text=True, timeout=harness.WAIT_S)
        self.assertRegex(done.stderr, "error: .*the topic may have a schema.*streamit-schema-id")
        self.assertEqual((done.returncode, self.consume().json_lines), (1, [{"a": 1}]))

    def test_a_node_without_a_registry(self):
        url = f"http://{self.begin('other')._address('registry_http')}"
        self.host = self.node().start()
        self.cli(self.host, "topic", "create", "t")

        for command in ("schema", "list"), ("produce", "t", "--value-schema", "latest"):
            self.assertRegex(self.cli(self.host, *command, status=1).err, "--schema-registry URL.*schema_registry")
        self.assertNotIn("warning", self.cli(self.host, "produce", "t", data=b"{}\n" + framed(1)).err)
        self.assertNotIn("warning", self.consume().err)
        self.assertEqual(self.create("s", "r.avsc", V1, "--schema-registry", url), {"id": 1, "version": 1})

    def test_the_registry_of_another_cluster_is_not_used(self):
        other = self.begin("other", 'host = "0.0.0.0"; port = 0;')
        self.create("t-value", "r.avsc", V1)
        port = other._address("registry_http").rpartition(":")[2]

        self.begin(listener=f"port = 0; advertised_port = {port};")
        self.assertRegex(self.schema("list", status=1).err, f":{port} .another server responds.*advertised_port")
        data = b'{"a":1}\n' + framed(1, b"\2\n") + framed(2)
        refused = self.cli(self.host, "produce", "t", data=data, status=1)
        self.assertRegex(refused.err, "may have a schema .--schema-registry '' ignores it.*advertised_port")
        self.cli(self.host, "produce", "t", "--schema-registry", "", data=data)

        shown = self.consume()
        self.assertEqual((shown.out_bytes[:14], shown.err.count("warning")), (b'{"a":1}\n' + framed(1, b"\2"), 1))


class Secured(SecuredNodeCase):
    def test_an_ordinary_user_has_the_same_login_and_rights(self):
        base = harness.with_plugins(self.folder, instances())
        node, superuser, _ = self.populated(*self.ca.sets("registry_http", client_certificate="accept"), base=base)
        pair = self.ca.client("app")

        def run(login, *args, **more):
            return self.cli(node, "--tls-ca", self.ca.file, *login, *args, **more)

        admin, eve = (("--user", name, "--password-file", self.password_file) for name in ("admin", "eve"))
        create = ("schema", "create", "--file", self.write("r.avsc", V1))
        run(admin, *create, "secret-value")
        run(eve, *create, "own-value")
        self.error(run(eve, *create, "secret-value", status=1), "PERMISSION_DENIED")
        self.error(run(eve, "plugin", "list", status=1), "PERMISSION_DENIED")

        token = self.write("token", run(eve, "login").out)
        for login in eve, ("--token-file", token), ("--tls-certificate", pair.certificate, "--tls-key", pair.key):
            self.assertEqual(run(login, "schema", "list", "--quiet").out, "own-value\n")

        run(eve, "produce", "own", data=b'{"a":1}')
        self.assertEqual(run(eve, "consume", "own", "--until-end").out, '{"a":1}\n')

        # The right to write a topic is enough to learn whether it has a schema.
        run(admin, "topic", "create", "plain")
        superuser.call("AddAcls", acls=[rule("User:eve", "write", "topic", name) for name in ("plain", "secret")])
        run(eve, "produce", "plain", "--key", "k", data=b"text")
        self.assertIn("the topic has a schema", run(eve, "produce", "secret", data=b"text", status=1).err)

    def test_a_password_does_not_go_to_a_registry_without_tls(self):
        base = harness.with_plugins(self.folder, instances(listener='host = "127.0.0.2"; port = 0;'))
        node = self.secured(base=base).start()
        login = ("--tls-ca", self.ca.file, "--user", "admin", "--password-file", self.password_file)
        self.assertIn("has no TLS", self.cli(node, *login, "schema", "list", status=1).err)


if __name__ == "__main__":
    harness.main()
