#!/usr/bin/env tests/python
"""Options that are read from files and the environment, and messages that must not show their values."""

import os
import signal
from unittest import mock

import harness

SECRET = "correct-horse-battery"


class Secrets(harness.TestCase):
    def file(self, name, text):
        with open(self.path(name), "w", encoding="utf-8") as file:
            file.write(text)
        return self.path(name)

    def config(self, more):
        return self.file("node.cfg", f'@include "{harness.CONFIG}"\n{more}\n')

    def refused(self, *sets, config=harness.CONFIG):
        result = self.daemon("--config", config, "--check", *(f"--set={s}" for s in sets))
        self.assertEqual(result.status, 2, repr(result))
        self.assertNotIn(SECRET, result.out + result.err)
        return result.err

    def test_values_are_used_and_the_log_has_their_references(self):
        name = self.file("name", "orders\n")
        with mock.patch.dict(os.environ, DATA=self.path(SECRET)):
            node = self.node(
                sets=["node.data_dir=env:DATA"], config=self.config(f'topics = ( {{ name = "file:{name}"; }} );')
            ).start()
        self.cli(node, "topic", "describe", "orders")
        self.assertTrue(os.path.exists(self.path(SECRET, "identity")))
        self.assertEqual(node.stop(), 0)
        self.assertIn("(env:DATA)", node.log_text())
        self.assertIn(f"(file:{name})", str([line for line in node.logs() if line["component"] == "broker"]))
        self.assertNotIn(SECRET, node.log_text())
        self.assertNotIn("orders", node.log_text())

    def test_numbers_booleans_and_words(self):
        port = harness.reserve_port()
        config = self.config('topics = ( { name = "t"; partitions = "env:COUNT"; } );')
        with mock.patch.dict(os.environ, COUNT="3", PORT=str(port), NO="false", VALUE=SECRET):
            node = self.node(
                config=config,
                sets=[
                    "plugins.metrics_prom.port=env:PORT",
                    "plugins.metrics_prom.console=env:NO",
                    f"node.log_level=file:{self.file('level', 'debug')}",
                ],
            ).start()
            for option in "node.node_id", "node.log_level", "broker.auto_create_topics":
                self.assertIn(f"{option} (env:VALUE): expected", self.refused(f"{option}=env:VALUE"))
            self.assertIn("(env:COUNT): 3 is out of range", self.refused("node.metrics_max=env:COUNT"))
        self.assertEqual(len(self.cli(node, "--json", "topic", "describe", "t").json["partitions"]), 3)
        self.assertEqual((node.http, node.get("/console/topics")[0]), (f"127.0.0.1:{port}", 404))
        node.wait_log("start_stages")

    def test_a_reload_reads_the_file_again(self):
        level = self.file("level", "broker=info\r\n")
        node = self.node(sets=[f"node.log_levels=storage_mmap=info,file:{level}"]).start()
        self.file("level", SECRET)
        node.process.send_signal(signal.SIGHUP)
        self.assertIn(f"(file:{level})", node.wait_log("reload_failed")["error"])
        self.file("level", "broker=debug")
        node.process.send_signal(signal.SIGHUP)
        node.wait_log("reloaded")
        self.assertNotIn(SECRET, node.log_text())

    def test_what_cannot_be_read_is_named(self):
        os.mkfifo(self.path("fifo"))
        for reference, why in [
            (f"file:{self.path('none')}", "No such file"),
            ("file:", "No such file"),
            (f"file:{self.path('fifo')}", "not a regular file"),
            ("file:/dev/zero", "not a regular file"),
            (f"file:{self.folder}", "not a regular file"),
            (f"file:{self.file('huge', SECRET.ljust(65537))}", "the file is larger than 64 KiB"),
            (f"file:{self.file('nul', SECRET + chr(0))}", "the file contains a NUL byte"),
            ("env:STREAMIT_NOT_SET", "the environment variable is not set"),
        ]:
            for option in "node.data_dir", "node.log_levels", "node.node_id":
                self.assertIn(f"{option}: cannot read {reference}: {why}", self.refused(f"{option}={reference}"))

    def test_a_refused_value_is_not_quoted(self):
        for value in SECRET + "!", SECRET * 9 + "!":
            with mock.patch.dict(os.environ, VALUE=value):
                self.assertIn("(env:VALUE)", self.refused("node.log_levels=env:VALUE"))
                self.assertIn("(env:VALUE)", self.refused(config=self.config('topics = ( { name = "env:VALUE"; } );')))

    def test_a_password_in_the_wrong_place_or_form_is_not_quoted(self):
        for text in [
            f'password = "{SECRET}";',
            f'plugins = {{ password = "{SECRET}"; }};',
            f'node = {{ password = "{SECRET}"; }};',
            f"node = {{ password = {SECRET}; }};",
            f'node = {{ password = "{SECRET}; }};',
        ]:
            self.assertIn("wrong.cfg:1", self.refused(config=self.file("wrong.cfg", text)))
        self.assertNotIn("1234567890", self.refused(config=self.file("wrong.cfg", f"password = {'1234567890' * 3};")))
        for text in (
            f"password={SECRET}",
            f"node.password={SECRET}",
            f"node.password:{SECRET}=",
            f"node.password {SECRET}",
        ):
            self.assertIn("password", self.refused(text))


if __name__ == "__main__":
    harness.main()
