"""A node with users and a registry, and a browser. Both are slow to start, so the checks of a class share them."""

import json
import shlex
import subprocess
import time

import browser
import harness
import kafka_security
import kafka_transactions
from console_actions import ALLOW, Keyboard
from registry_case import instances
from secured_node import PASSWORD, SecuredNodeCase

HOUR_MS = 3600000


def ago(hours):
    return int(time.time() * 1000 - hours * HOUR_MS)


def log_in(page, node, user):
    """Give the tab a token of this user."""
    page.call("Page.navigate", url="about:blank")
    page.open(f"http://{node.http}/")
    page.wait("session.isLocked || state.page")
    page.run(f"exchange({json.dumps(user)}, {json.dumps(PASSWORD)}).then(storedToken)")


def open_transaction(case, node, name, topic):
    """Write a record to partition 0, and leave the transaction open. `node` must coordinate and lead."""
    wire = case.enterContext(kafka_security.Wire(node.kafka)).login("admin")
    producer = kafka_transactions.Producer(wire, name, new=False).start()
    producer.write(topic, 0, b"open")
    return producer


class ConsoleChecks(SecuredNodeCase):
    def run_checks(self):
        """Run each method whose name begins with check_, logged in as the superuser."""
        config = self.config("allow_plaintext = true;", base=harness.with_plugins(self.folder, instances()))
        self.host = self.node(config=config, sets=[ALLOW]).start()
        self.login = ["--user", "admin", "--password-file", self.password_file, "--allow-plaintext"]
        self.browser = browser.Browser(self.folder)
        self.addCleanup(self.browser.close)
        self.page = self.browser.page()
        self.keys = Keyboard(self.page)

        for name in [name for name in vars(type(self)) if name.startswith("check_")]:
            with self.subTest(name):
                log_in(self.page, self.host, "admin")
                getattr(self, name)()
        self.assertEqual(self.page.events("Runtime.exceptionThrown"), [])

    def do(self, line, **options):
        return self.cli(self.host, *shlex.split(line), options=self.login, **options)

    def send(self, topic, records):
        self.do(f"produce {topic} --format json", data="\n".join(map(json.dumps, records)).encode())

    def create_user(self, name):
        self.do(f"user create {name} --new-password-file {self.password_file}")

    def start_member(self, topic, group):
        command = [harness.CLI, "--server", self.host.server, *self.login, "consume", topic, "--group", group]
        member = harness.spawn(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        self.addCleanup(member.wait)
        self.addCleanup(member.terminate)
        harness.until(
            "the member has joined", lambda: '"topic"' in self.do(f"group describe {group} --json", status=None).out
        )

    def open(self, at):
        self.keys.open(self.host, at)

    def text(self, selector="dialog"):
        return self.page.run(f"document.querySelector({json.dumps(selector)}).innerText")

    def wait_text(self, selector, text):
        self.page.wait(f"document.querySelector({json.dumps(selector)})?.innerText.includes({json.dumps(text)})")
