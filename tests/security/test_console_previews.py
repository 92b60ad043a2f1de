#!/usr/bin/env tests/python
"""The console applies what it has shown, or asks again, although the cluster changes while a dialog is open."""

import json
import shlex
import time
import unittest

import browser
import harness
from console_actions import ALLOW, Keyboard
from registry_case import instances
from secured_node import PASSWORD, SecuredNodeCase

HOUR_MS = 3600000


def ago(hours):
    return int(time.time() * 1000 - hours * HOUR_MS)


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class OneNode(SecuredNodeCase):
    """All checks share one node and one browser, which are slow to start."""

    def test_all(self):
        config = self.config("allow_plaintext = true;", base=harness.with_plugins(self.folder, instances()))
        self.host = self.node(config=config, sets=[ALLOW]).start()
        self.browser = browser.Browser(self.folder)
        self.addCleanup(self.browser.close)
        self.page = self.browser.page()
        self.keys = Keyboard(self.page)
        self.log_in("admin")

        for name in [name for name in vars(OneNode) if name.startswith("check_")]:
            with self.subTest(name):
                getattr(self, name)()
        self.assertEqual(self.page.events("Runtime.exceptionThrown"), [])

    def log_in(self, user):
        self.page.open(f"http://{self.host.http}/")
        self.page.run(f"exchange({json.dumps(user)}, {json.dumps(PASSWORD)}).then(storedToken)")

    def do(self, line, **options):
        login = ["--user", "admin", "--password-file", self.password_file, "--allow-plaintext"]
        return self.cli(self.host, *shlex.split(line), options=login, **options)

    def send(self, topic, records):
        self.do(f"produce {topic} --format json", data="\n".join(map(json.dumps, records)).encode())

    def open(self, at):
        self.keys.open(self.host, at)

    def text(self, selector="dialog"):
        return self.page.run(f"document.querySelector({json.dumps(selector)}).innerText")

    def setting(self, topic, key):
        return self.do(f"topic describe {topic} --json").json["config"][key]["value"]

    def check_a_shorter_retention(self):
        keys = self.keys
        self.do("topic create aged")
        self.send("aged", [{"value": "x", "timestamp": ago(hours)} for hours in (5, 4, 3, 0)])
        self.open("topic=aged")

        self.assertEqual(keys.do("Configure", **{"retention.ms": "2 h"}), "")
        self.assertIn("up to 3 of 4 records at once", self.text("#loss"))
        keys.fill(**{"retention.ms": "3600"})
        self.assertEqual((keys.submit(), keys.submit()), ("", ""))
        self.assertRegex(self.text("#loss"), "up to 4 of 4 records.*kept for 3600 ms")

        self.send("aged", [{"value": "late"}] * 50)
        keys.fill(confirm="aged")
        self.assertEqual(keys.submit(), "")
        self.assertRegex(self.text("#loss"), "has grown.*up to 54 of 54")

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
            ({"retention.ms": ""}, "up to 1 of 3 records.*kept for 7 days"),
            ({"retention.bytes": "10 bytes"}, "up to 3 of 3 records.*newest 10 B"),
            ({"cleanup.policy": "compact"}, "up to 2 of 3 records.*2 without a key"),
        ):
            self.open("topic=mixed")
            self.assertEqual(keys.do("Configure", **fields), "")
            self.assertRegex(self.text("#loss"), expected)

        # The node's refusal comes first, and a change that deletes nothing needs no confirmation.
        keys.fill(**{"min.insync.replicas": "2"})
        self.assertIn("exceeds the replication", keys.submit())
        self.open("topic=mixed")
        self.assertIn("Changed", keys.do("Configure", **{"retention.ms": "30 days", "retention.bytes": "1 GiB"}))


if __name__ == "__main__":
    harness.main()
