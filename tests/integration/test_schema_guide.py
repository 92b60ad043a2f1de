#!/usr/bin/env tests/python
"""The examples of docs/guides/schema-registry.md: a first schema, and both ways to move in."""

import json
import os
import shlex
import subprocess
import sys
import urllib.parse

import guides
import harness
import mirrors
from registry_case import Api, record

GUIDE = "schema-registry.md"
PROTO = 'syntax = "proto3"; package shop; '


def example(index):
    return guides.block(GUIDE, "sh", index)


class FirstSchema(harness.TestCase):
    def test_the_examples(self):
        port = harness.reserve_port()
        options = ["--json", "--kafka-port=0", f"--registry-port={port}"]
        dev = self.enterContext(harness.spawn([harness.CLI, *example(0).split()[1:], *options], stdout=subprocess.PIPE))
        self.addCleanup(dev.terminate)
        environment = {**os.environ, **json.loads(dev.stdout.readline())["environment"], "no_proxy": "*"}
        environment["PATH"] = f"{os.path.dirname(harness.CLI)}:{environment['PATH']}"

        def run(script):
            command = ["sh", "-ec", script.replace(":8081", f":{port}")]
            return subprocess.run(command, env=environment, capture_output=True, text=True, timeout=harness.WAIT_S)

        self.assertEqual(run(example(1)).stdout, guides.block(GUIDE, "text"))
        self.assertEqual(run(example(2)).returncode, 0)
        self.assertIn("INVALID_ARGUMENT", run("echo plain | streamit produce orders").stderr)


class MovingIn(mirrors.MirrorCase):
    def registry(self, name):
        text = guides.block(GUIDE, "cfg").replace("port = 8085", 'host = "127.0.0.1"; port = 0')
        node = self.node(name, config=harness.with_plugins(self.folder, text)).start()
        return node, self.enterContext(Api(node))

    def old_registry(self):
        self.source, self.old = self.registry("old")

    def stop_old_registry(self):
        """Its topic gets the settings that other registries use."""
        self.cli(self.source, "topic", "release", "_schemas")
        self.cli(self.source, "topic", "alter", "_schemas", "--config", "append.mode=any", "--config", "flush.policy=")

    def setUp(self):
        super().setUp()
        self.old_registry()
        self.target, self.new = self.registry("new")
        old = self.old

        def link(name, subject):
            return [{"name": name, "subject": subject, "version": 1}]

        # The ids begin with a gap. A referrer comes before its reference in the alphabet.
        old.register("purged", record("Purged"))
        old.purge("purged")
        old.register("types%2Fitem", record("Item", name="string"))
        old.register("a-value", record("Order", item="Item"), references=link("Item", "types/item"))
        old.register("item.proto", PROTO + "message Item { string name = 1; }", schemaType="PROTOBUF")
        order = PROTO + 'import "item.proto"; message Order { Item item = 1; }'
        old.register("b-value", order, schemaType="PROTOBUF", references=link("item.proto", "item.proto"))
        old.register("c-value", '{"type":"object"}', schemaType="JSON")

        # Versions that are incompatible, a soft-deleted one that has returned, and an id with two subjects.
        old.ok("PUT", "/config/d-value", {"compatibility": "NONE"})
        for kind in "int", "string":
            old.register("d-value", record(a=kind))
        old.ok("DELETE", "/subjects/d-value/versions/1")
        old.register("d-value", record(a="int"))
        old.register("e-value", record(a="string"))

        # A soft-deleted schema refers to another one, and has the highest id.
        old.register("gone", record("Gone"))
        self.highest = old.register("f-value", record("F", a="Gone"), references=link("Gone", "gone"))
        old.ok("DELETE", "/subjects/f-value")
        old.ok("DELETE", "/subjects/gone")
        old.ok("PUT", "/config", {"compatibility": "FULL"})

    def content(self, api):
        found = {"level": api.get("/config")["compatibilityLevel"], "live": sorted(api.get("/subjects"))}
        for subject in api.get("/subjects?deleted=true"):
            name = urllib.parse.quote(subject, safe="")
            path = f"/subjects/{name}/versions"
            found[subject] = [api.call("GET", path)[1] if subject in found["live"] else []]
            found[subject].append(api.call("GET", f"/config/{name}")[1].get("compatibilityLevel"))

            for number in api.get(f"{path}?deleted=true"):
                version = api.get(f"{path}/{number}?deleted=true")
                text = "".join(api.get(f"/schemas/ids/{version['id']}")["schema"].split())
                found[subject].append((number, version["id"], version.get("references"), sorted(text)))
        return found

    def check_moved(self, expected):
        self.assertEqual(self.content(self.new), expected)
        self.assertGreater(self.new.register("next", record("Next")), self.highest)
        self.assertEqual(self.new.refusal("e-value", record(a="int"))["error_code"], 409)
        self.assertEqual(self.new.code("DELETE", "/subjects/item.proto"), 42206)

    def words(self, line):
        line = line.replace("old:9092", self.source.kafka).replace("localhost:8080", self.target.server)
        return shlex.split(line)[1:]

    def move_with_the_mirror(self, mirror):
        """Steps 2 and 3. The old registry gets another schema meanwhile."""
        for number in range(2):
            self.highest = self.old.register("late", record("Late", f"number {number}"))
            mirror.until("the id is served", lambda: self.new.call("GET", f"/schemas/ids/{self.highest}")[0] == 200)
        self.assertEqual(self.new.register("late", record("Late", "number 1")), self.highest)
        self.assertIn("read-only", self.new.refusal("early", record())["message"])
        mirror.kill()

        self.highest = self.old.register("last", record("Last"))
        expected = self.content(self.old)
        self.stop_old_registry()

        finish, alter = example(4).splitlines()
        self.mirror_with(*self.words(finish), "--idle-ms", 1).end()
        self.assertRegex(self.cli(self.target, "topic", "describe", "_schemas").out, "append.mode +conditional")
        self.cli(self.target, *self.words(alter))
        self.check_moved(expected)
        self.assertNotIn("read-only", self.cli(self.target, "doctor", status=None).out)

    def test_the_mirror(self):
        mirror = self.mirror_with(*self.words(example(3)))
        mirror.until("the topic exists", lambda: "_schemas" in self.cli(self.target, "topic", "list").out)
        self.move_with_the_mirror(mirror)

    def test_the_mirror_after_a_request(self):
        self.assertEqual(self.new.get("/subjects"), [])
        mirror = self.mirror_with(*self.words(example(3)))
        mirror.says("not a complete copy")
        mirror.kill()

        self.cli(self.target, "topic", "alter", "_schemas", "--config", "append.mode=mirror")
        self.move_with_the_mirror(self.mirror_with(*self.words(example(3))))

    def test_the_mode_import(self):
        urls = [f"http://{api.connection.host}:{api.connection.port}" for api in (self.old, self.new)]
        script = guides.block(GUIDE, "python")
        subprocess.run([sys.executable, "-c", script, *urls], env={"no_proxy": "*"}, timeout=harness.WAIT_S, check=True)
        self.check_moved(self.content(self.old))


if __name__ == "__main__":
    harness.main()
