#!/usr/bin/env tests/python
"""Files and bodies as editors save them: each gives the result of a clean one, or a message that names the cause."""

import json
import os
from pathlib import Path

import forwarder_case
import harness
import http_records
import registry_case
from registry_case import record
from schema_registry import framed
from secured_node import PASSWORD, SecuredNodeCase

UTF16 = "UTF-16: save it as UTF-8"
ORDER = record("Order", total="int")


def forms(text, blank_end=True):
    """The bytes of a text that ends with a newline, in each form that must give the same result."""
    windows = text.replace("\n", "\r\n")
    saved = [text.encode(), text[:-1].encode(), text.encode("utf-8-sig"), windows.encode(), windows.encode("utf-8-sig")]
    saved.append(windows[:-1].encode())  # as a shell's $(cat FILE) leaves it
    return saved + [f"{text}\n\n".encode(), f"{windows} \r\n\t\r\n".encode("utf-8-sig")] * blank_end


def in_utf16(text):
    return [f"\ufeff{text}".encode(encoding) for encoding in ("utf-16-le", "utf-16-be")]


class Saving:
    def save(self, name, data):
        Path(self.path(name)).write_bytes(data)
        os.chmod(self.path(name), 0o600)
        return self.path(name)


class Records(Saving, harness.TestCase):
    def setUp(self):
        super().setUp()
        config = harness.with_plugins(self.folder, registry_case.instances() + http_records.instances())
        self.host = self.node(config=config).start()
        self.cli(self.host, "topic", "create", "t")

    def produce(self, data, *args, **more):
        return self.cli(self.host, "produce", "t", *args, data=data, **more)

    def stored(self):
        rows = self.cli(self.host, "consume", "t", "--until-end", "--format", "json").json_lines
        return [(row["key"], row["value"]) for row in rows]

    def create(self, subject, name, data, **more):
        return self.cli(self.host, "schema", "create", subject, "--file", self.save(name, data), "--json", **more)

    def test_lines(self):
        expected = []
        keyed = ("--key-separator", ":", "--null-value", "null")
        for text, args, records in (
            ("Chloé\n\n b \n", (), [(None, "Chloé"), (None, ""), (None, " b ")]),
            ("anna:Berlin\nbernd:null\n", keyed, [("anna", "Berlin"), ("bernd", None)]),
            ('{"key":"k","value":"v"}\n{"value":null}\n', ("--format", "json"), [("k", "v"), (None, None)]),
        ):
            for data in forms(text, blank_end=bool(args)):
                self.produce(data, *args)
                expected += records
            for data in in_utf16(text):
                self.assertIn(UTF16, self.produce(data, *args, status=1).err)
            self.assertIn("CR alone", self.produce(text.replace("\n", "\r").encode(), *args, status=1).err)
        self.assertEqual(self.stored(), expected)
        self.assertIn("ends with 2 empty lines", self.produce(b"a\r\n\r\n\r\n").err)
        self.assertNotIn("empty line", self.produce(b"a\n\nb\n").err)

    def test_the_type_of_a_json_schema(self):
        self.create("t-key", "key.json", b'{"type": "string"}')
        self.create("t-value", "value.json", b'{"type": "object"}')
        self.produce(b'17:{"a":1}\nabc:{}', "--key-separator", ":")
        self.assertIn("type object", self.produce(b'{"value":"text"}', "--format", "json", status=1).err)

        # `consume` prints JSON that has no schema as a string, and that is not quoted twice.
        self.produce(rb'{"value":"{\"a\":2}"}', "--format", "json")
        self.assertEqual(self.stored(), [("17", {"a": 1}), ("abc", {}), (None, {"a": 2})])

    def test_a_password_in_the_name_of_a_server(self):
        result = self.cli("admin:hunter2@" + self.host.server, "topic", "list", status=None)
        self.assertIn("without a user or a password", result.err)
        self.assertNotIn("hunter2", result.err)

    def test_a_delimiter_and_a_whole_file_change_no_byte(self):
        text = "\ufeffa\r\n\r\nb \r\n"
        self.produce(text.encode(), "--delimiter", r"\n")
        self.produce(text.encode(), "--whole-file")
        self.produce(b"a\n\0b", "--delimiter", r"\0")
        self.assertEqual([value for _, value in self.stored()], ["\ufeffa\r", "\r", "b \r", text, "a\n", "b"])

        for args in ("--delimiter", ""), ("--delimiter", ";", "--whole-file"), ("--delimiter", ";", "--size", 1):
            self.produce(b"", *args, status=2)

    def test_records_with_a_schema(self):
        self.create("t-value", "order.avsc", ORDER.encode())
        lines, document = forms('{"total": 5}\n {"total": 7} \n'), forms('{\n  "total": 9\n}\n')
        for data in lines:
            self.produce(data)
        for data in document:
            self.produce(data, "--whole-file")
        for data in in_utf16('{"total": 1}\n'):
            for args in (), ("--whole-file",), ("--delimiter", ";"):
                self.assertIn(UTF16, self.produce(data, *args, status=1).err)
        self.assertEqual([value["total"] for _, value in self.stored()], [5, 7] * len(lines) + [9] * len(document))

    def test_text_never_gets_among_records_with_a_schema(self):
        self.create("t-value", "order.avsc", ORDER.encode())
        self.create("t-key", "id.avsc", b'"long"')
        as_json = ("--format", "json")
        for data, args in (
            (b'# orders\n{"total":5}\n', ()),
            (b"total\n5\n", ()),
            ('{"total":5}\n'.encode("utf-16-be"), ()),
            (b"", ("--whole-file",)),
            (b'anna:{"total":5}', ("--key-separator", ":")),
            (b"1:", ("--key-separator", ":")),
            (b'{"value":"text"}', as_json),
            (b'{"value_base64":"dGV4dA=="}', as_json),
            (b'{"value":"text","value_error":"no schema id"}', as_json),
            (None, ("--size", 10, "--count", 1)),
        ):
            self.assertIn("the topic has a schema", self.produce(data, *args, status=1).err, data)

        # The registry of a profile is asked too.
        env = dict(os.environ, STREAMIT_PROFILES_FILE=self.path("profiles.json"), STREAMIT_PROFILE="p")
        url = f"http://{self.host._address('registry_http')}"
        self.cli(None, "profile", "create", "p", "--server", self.host.server, "--schema-registry", url, env=env)
        self.assertIn("the topic has a schema", self.produce(b"text", env=env, status=1).err)
        wrong = ("--schema-registry", f"{url}/wrong")
        self.assertIn("no schema registry answers", self.produce(b'{"value":"text"}', *as_json, *wrong, status=1).err)
        self.assertEqual(self.stored(), [])

        self.produce(b'{"total":1}', env=env)
        self.produce(b'2:{"total":2}\n2:null', "--key-separator", ":", "--null-value", "null")
        self.produce(b'{"key":3,"value":{"total":3}}\n{"key":3,"value":null}', *as_json)
        self.produce(framed(1, b"\x08"), "--whole-file")
        self.produce(json.dumps({"value": framed(1, b"\x0a").decode()}).encode(), *as_json)
        totals = [(key, value and value["total"]) for key, value in self.stored()]
        self.assertEqual(totals, [(None, 1), (2, 2), (2, None), (3, 3), (3, None), (None, 4), (None, 5)])

    def test_schemas(self):
        for name, text in (
            ("a.avsc", json.dumps(json.loads(ORDER), indent=2) + "\n"),
            ("b.JSON", '{\n  "type": "object"\n}\n'),
            ("c.proto", 'syntax = "proto3";\n// A name.\nmessage M {\n  string name = 1;\n}\n'),
        ):
            results = [self.create(name, name, data).json for data in forms(text)]
            self.assertEqual(results, [{"id": results[0]["id"], "version": 1}] * len(results), name)
            for data in in_utf16(text):
                self.assertIn(UTF16, self.create(name, name, data, status=1).err)

    def test_bodies(self):
        api = self.enterContext(registry_case.Api(self.host))
        text = json.dumps({"schema": ORDER}, indent=2) + "\n"
        for body in *forms(text), {"schema": f"\ufeff{ORDER}\r\n"}:
            self.assertEqual(api.ok("POST", "/subjects/s/versions", body)["id"], 1)
        for body in in_utf16(text):
            status, reply = api.call("POST", "/subjects/s/versions", body)
            self.assertEqual((status, UTF16 in reply["message"]), (400, True), reply)

        client = http_records.Client(self.host)
        self.addCleanup(client.close)
        text = '{"records": [\n{"value": 1}\n]}\n'
        for body in forms(text):
            self.assertEqual(client.post("t", body, content_type=http_records.JSON).status, 200)
        for body in in_utf16(text):
            response = client.post("t", body, content_type=http_records.JSON)
            self.assertEqual((response.status, UTF16 in response.json["message"]), (400, True), response)

        # Without an envelope, the body is the record.
        client.post("t", "\ufeffa\r\n".encode(), content_type="text/plain")
        self.assertEqual([value for _, value in self.stored()], ["1"] * len(forms(text)) + ["\ufeffa\r\n"])


class Settings(Saving, harness.TestCase):
    def test_a_configuration_and_what_it_includes(self):
        text = harness.read(harness.CONFIG).decode().replace("broker: {", 'broker: {\n@include "more.cfg"\n', 1)
        for main, more in zip(forms(text), forms("# too short\nsegment_bytes = 1;\n"), strict=True):
            self.save("more.cfg", more)
            done = self.daemon("--config", self.save("main.cfg", main), "--check")
            self.assertRegex(done.err, "more.cfg:2: .*segment_bytes: 1 is out of range")
        for data in in_utf16(text):
            self.assertIn(UTF16, self.daemon("--config", self.save("main.cfg", data), "--check").err)

    def test_the_properties_of_a_forwarder(self):
        plugin = forwarder_case.plugin("localhost:1", properties=f"file:{self.path('properties')}")
        args = ("--config", harness.with_plugins(self.folder, plugin), "--check")
        text = "security.protocol=SSL\n# a comment\nclient.id = shop\n"
        for data in forms(text):
            self.save("properties", data)
            done = self.daemon(*args)
            harness.skip_if_left_out(done.err)
            self.assertEqual(done.status, 0, done)
        self.save("properties", in_utf16(text)[0])
        self.assertIn(UTF16, self.daemon(*args).err)

    def test_profiles(self):
        env = dict(os.environ, STREAMIT_PROFILES_FILE=self.path("profiles.json"))
        self.cli(None, "profile", "create", "prod", "--server", "localhost:1", env=env)
        text, expected = harness.read(self.path("profiles.json")).decode(), self.cli(None, "profile", "list", env=env)
        for data in forms(text.rstrip() + "\n"):
            self.save("profiles.json", data)
            self.assertEqual(self.cli(None, "profile", "list", env=env).out, expected.out)
        self.save("profiles.json", in_utf16(text)[0])
        self.assertIn(UTF16, self.cli(None, "profile", "list", env=env, status=1).err)

    def test_typed_values(self):
        values = "retention_ms = unlimited; retention_bytes = 1.5 GiB /* or so */;\nsegment_ms = 7d # a week\n"
        text = harness.read(harness.CONFIG).decode().replace("broker: {", "broker: {" + values, 1)
        node = self.node(config=self.save("main.cfg", text.encode())).start()

        def settings(*keys):
            config = self.cli(node, "topic", "describe", "t", "--json").json["config"]
            return [int(config[key]["value"]) for key in keys]

        self.cli(node, "topic", "create", "t")
        self.assertEqual(settings("retention.ms", "retention.bytes", "segment.ms"), [2**63 - 1, 3 << 29, 604800000])
        typed = {"retention.ms": "Unlimited", "retention.bytes": "2 GB", "segment.ms": " 2 Days "}
        self.cli(node, "topic", "alter", "t", *(f"--config={key}={value}" for key, value in typed.items()))
        self.assertEqual(settings(*typed), [-1, 2 * 10**9, 172800000])
        self.assertIn('found "unlimited"', self.cli(node, "topic", "list", "--timeout-ms", "unlimited", status=2).err)

        self.cli(node, "produce", "t", data=b"a")
        for start in "5 min ago", "-1.5 hours", "2020-01-05 10:00:00.000 UTC+2":
            self.assertEqual(self.cli(node, "consume", "t", "--until-end", "--from", start).out, "a\n")
        self.assertIn("no time zone", self.cli(node, "consume", "t", "--from", "2020-01-05 10:00", status=2).err)


class Secrets(Saving, SecuredNodeCase):
    def test_passwords_tokens_and_certificates(self):
        self.save("password", f"{PASSWORD} \r\n\r\n".encode("utf-8-sig"))
        node = self.secured().start()
        self.caller(node).login("admin")

        def run(*args, ca=self.ca.file, **more):
            return self.cli(node, "--tls-ca", ca, *args, **more)

        login = ("--user", "admin", "--password-file")
        token = run(*login, self.password_file, "login").out.strip()
        for option, secret in (login, PASSWORD), (("--token-file",), token):
            for data in *forms(f"{secret}\n"), f"{secret} \n".encode():
                run(*option, self.save("secret", data), "user", "list")
            for data in in_utf16(secret):
                self.assertIn(UTF16, run(*option, self.save("secret", data), "user", "list", status=1).err)

        text = harness.read(self.ca.file).decode()
        for data in forms(text):
            run(*login, self.password_file, "user", "list", ca=self.save("ca.pem", data))
        refused = run(*login, self.password_file, "user", "list", ca=self.save("ca.pem", in_utf16(text)[0]), status=1)
        self.assertIn(UTF16, refused.err)

    def test_the_files_of_a_node(self):
        sets = self.ca.sets("transport_grpc", tls="accept", client_certificate="accept")
        paths = [value for _, _, value in (one.partition("=") for one in sets) if os.path.isfile(value)]
        self.assertGreaterEqual(len(paths), 3)
        args = ("--config", self.config(), *(f"--set={one}" for one in sets), "--check")

        for path in *paths, self.password_file:
            text = harness.read(path).decode()
            Path(path).write_bytes(in_utf16(text)[0])
            self.assertIn(UTF16, self.daemon(*args).err, path)
            Path(path).write_bytes(forms(text)[-1])
            self.assertEqual(self.daemon(*args).status, 0, path)


if __name__ == "__main__":
    harness.main()
