#!/usr/bin/env tests/python
"""The console shows nothing untrue: a figure that is unknown or partial says so, and an outdated page is replaced."""

import json
import os
import subprocess
import unittest

import browser
import harness
from console_actions import BrowserCase
from console_case import RECORDS, rows
from console_checks import ConsoleChecks, ago, log_in

NO_BROWSER = "no Chromium here: apt-get install chromium-headless-shell"
VALUES = f"{RECORDS}.map(row => row[4])"

# The network fails after the first step of an export.
BREAK_EXPORT = """window.realFetch = fetch;
    fetch = (url, ...rest) =>
        /from=[1-9].*lines=1/.test(url) ? Promise.reject(new TypeError()) : realFetch(url, ...rest)"""

# The number of lines that the text of each principal takes.
PRINCIPAL_LINES = """[...document.querySelectorAll('#acls td:first-child, #quotas td:first-child')].map(cell => {
    const range = document.createRange();
    range.selectNodeContents(cell);
    return range.getClientRects().length;
})"""


@unittest.skipUnless(browser.PROGRAM, NO_BROWSER)
class Views(ConsoleChecks):
    def test_all(self):
        self.run_checks()

    def wait_values(self, *values):
        self.page.wait(f"{VALUES}.join() === {json.dumps(','.join(values))}")

    def set_width(self, width):
        self.page.call("Emulation.setDeviceMetricsOverride", width=width, height=900, deviceScaleFactor=1, mobile=False)

    def export(self, button, file):
        self.browser.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=self.folder)
        self.page.wait(f"$('{button}')?.hidden === false")
        self.page.run(f"$('{button}').click()")
        harness.until("the file is saved", lambda: os.path.exists(self.path(file)) and os.path.getsize(self.path(file)))
        return [json.loads(line)["value"] for line in harness.read(self.path(file)).splitlines()]

    def check_a_time_range(self):
        start = ago(5)
        self.do("topic create unordered")
        times = {"a": 10, "b": 11, "late": 90, "c": 12, "early": 1, "d": 19, "end": 20, "e": 10}
        self.send("unordered", [{"value": value, "timestamp": start + ms} for value, ms in times.items()])

        for more in "", "&filter=not+x":
            self.open(f"topic=unordered&time={start + 10}&until={start + 20}{more}")
            self.wait_text("#status", "5 records")
            self.wait_values(*"abcde")
        self.assertEqual(self.export("export", "unordered.jsonl"), list("abcde"))
        self.assertEqual(
            self.do(f"consume unordered --from @{start + 10} --until @{start + 20}").out.split(), list("abcde")
        )

        self.open(f"topic=unordered&until={start + 11}")
        self.wait_values("e", "early", "a")
        self.open(f"topic=unordered&time={start + 12}")
        self.wait_values("late", "c", "d", "end")

    def check_the_lag_in_seconds(self):
        self.do("topic create batched")
        self.send("batched --linger-ms 10000", [{"value": "x", "timestamp": ago(hours)} for hours in (40, 20, 1)])
        self.do("group reset slow --topic batched --to 1")
        self.open("group=slow")
        self.assertEqual(self.page.run(rows("#partitions"))[0][4:6], ["2", "20 h"])

    def check_following(self):
        self.do("topic create live")
        self.send("live", [{"value": "rare-1"}] + [{"value": "x"}] * 3000)
        self.open("topic=live&follow=1&filter=rare")
        self.wait_values("rare-1")
        self.send("live", [{"value": "rare-2"}])
        self.wait_values("rare-2", "rare-1")
        self.do("topic delete-records live --before 1")
        self.wait_values("rare-2")

        self.do("topic delete live")
        self.do("topic create live")
        self.send("live", [{"value": "rare-3"}])
        self.wait_values("rare-3")
        self.send("live", [{"value": "rare-4"}])
        self.wait_values("rare-4", "rare-3")

    def check_an_export_that_breaks(self):
        self.do("topic create large")
        self.send("large", [{"value": "x" * 2000}] * 299)
        self.open("topic=large")
        self.page.wait("!$('export').hidden")
        self.page.run(f"{BREAK_EXPORT}; $('export').click()")
        self.wait_text("#status", "was not saved")

        part = self.export("part", "large.incomplete.jsonl")
        self.assertIn(f"failed after {len(part)} records", self.text("#status"))
        self.assertFalse(os.path.exists(self.path("large.jsonl")))
        self.page.run("fetch = realFetch")
        self.assertEqual(len(self.export("export", "large.jsonl")), 299)

    def check_a_topic_without_offsets(self):
        self.do("topic create unready")
        self.open("topics")

        # A node sends -1 for the offsets of a partition that it cannot read.
        self.page.run(
            """window.realAsk = ask;
            ask = (what, ...rest) => realAsk(what, ...rest).then(answer => what !== 'topic' ? answer
                : {...answer, partitions: answer.partitions.map(p => ({...p, start: -1, end: -1}))});
            go({topic: 'unready'})"""
        )
        self.wait_text("#page", "records and size not known")
        self.wait_text("#status", "No records could be read.")

    def check_rights(self):
        self.do("topic create secret")
        self.send("secret", [{"value": "pin"}])
        self.do("group reset hidden --topic secret --to 0")
        self.create_user("eve")
        self.do("acl add --principal eve --allow describe --group hidden")
        log_in(self.page, self.host, "eve")

        self.open("group=hidden")
        self.assertIn("lag not known", self.text("#page"))

        self.page.run("go({topic: 'secret'})")
        self.wait_text("#error", "may not")
        self.do("acl add --principal eve --allow read --topic secret")
        self.wait_values("pin")

        # She may still describe the topic.
        self.do("acl add --principal eve --allow describe --topic secret")
        self.do("acl remove --principal eve --allow read --topic secret")
        self.wait_text("#gaps", "may not")
        self.assertEqual(self.text("#status"), "No records could be read.")
        self.wait_values()

    def check_a_lag_with_a_hidden_topic(self):
        for topic in "seen", "unseen":
            self.do(f"topic create {topic}")
            self.send(topic, [{"value": "x"}])
        for group, topic, to in ("lag-part", "seen", 1), ("lag-part", "unseen", 0), ("lag-whole", "seen", 1):
            self.do(f"group reset {group} --topic {topic} --to {to}")
        self.create_user("ida")
        self.do("acl add --principal ida --allow describe --group lag-part --group lag-whole --topic seen")
        log_in(self.page, self.host, "ida")

        for at, column in ("groups", 3), ("", 2):
            self.open(at)
            self.page.wait(f"{rows('#groups')}.map(row => row[{column}]).join() === 'at least 0,0'")

    def check_columns_and_tabs(self):
        self.do("topic create wide")
        self.send("wide", [{"key": "order-17", "value": json.dumps({"status": word})} for word in ("PAID", "NEW")])
        self.open("topic=wide&filter=PAID")
        choose = "$('columns').value = '{}'; $('columns').onchange()"
        self.page.run(choose.format("status, stauts"))
        self.wait_text(".chooser", "No record that is shown has stauts.")
        self.page.run(choose.format("status"))
        self.page.wait("!document.querySelector('.chooser .bad').innerText")

        for tab in "settings", "records":
            self.page.run(f"$('tab-{tab}').click()")
            self.page.wait(f"$('tab-{tab}').ariaCurrent")
        self.wait_values("status PAID")
        self.assertEqual(self.page.run("[$('filter').value, $('columns').value]"), ["PAID", "status"])

        cells = "[...document.querySelectorAll('#records summary > *, #records .cells > *')]"
        cut = f"{cells}.filter(cell => cell.scrollWidth > cell.clientWidth).map(cell => cell.innerText)"
        for width in 768, 860, 960, 1010, 1280:
            self.set_width(width)
            self.assertEqual(self.page.run(cut), [], width)

    def check_users(self):
        keys = self.keys
        self.create_user("warehouse")
        self.open("users&find=warehouse")
        keys.begin("Add rules", group="billing, hr")
        self.page.run("document.querySelector('dialog [name=read]').click()")
        self.assertEqual([row[3] for row in keys.preview()], ["group billing", "group hr"])
        self.assertEqual(keys.submit(), "Added 2 rules.")

        for fields in {"principal": "User:*"}, {"principal": "warehouse"}, {"principal": "warehouse", "client_id": "c"}:
            self.assertEqual(keys.do("Set a quota", producer_byte_rate="100M", **fields), "Set the quota.")
        self.page.wait(f"{rows('#quotas')}.length === 2")
        self.set_width(360)
        self.assertEqual(self.page.run(PRINCIPAL_LINES), [1] * 4)
        self.set_width(1280)

        self.assertEqual(keys.do("Delete", confirm="warehouse"), "Deleted the user warehouse.")
        self.open("users")
        self.assertEqual([row[0] for row in self.page.run(rows("#quotas"))], ["*"])

        self.do("acl add --principal Cert:many --allow read " + " ".join(f"--topic t{i}" for i in range(20)))
        self.open("users&acls.page=2")
        self.page.press("/")
        self.page.call("Input.insertText", text="many")
        self.wait_text("#page", "1–15 of 20")


@unittest.skipUnless(browser.PROGRAM, NO_BROWSER)
class ThreeNodes(BrowserCase):
    def test_what_other_nodes_know(self):
        keys = self.start(secured=True)
        page = keys.page
        self.populate()
        self.streamit("user", "create", "eve", "--new-password-file", self.password_file)
        self.grant("--allow", "describe", "--transactional-id", "*", "--topic", "t")

        # The command keeps its transaction open while it waits for more input.
        ids = [f"writer-{i}" for i in range(6)]
        for name in ids:
            command = [harness.CLI, "--server", self.all.servers, *self.all.options, "produce", "t"]
            writer = harness.spawn(
                [*command, "--transactional-id", name], stdin=subprocess.PIPE, stderr=subprocess.DEVNULL
            )
            self.addCleanup(writer.wait)
            self.addCleanup(writer.kill)
            self.addCleanup(writer.stdin.close)
            writer.stdin.write(b"open\n")
            writer.stdin.flush()

        log_in(page, self.first, "eve")
        keys.open(self.first, "transactions")
        page.wait(f"{rows('#transactions')}.map(row => row[0]).sort().join() === '{','.join(ids)}'")
        self.assertLess(self.get_json("transactions")["found"], len(ids), "other nodes coordinate some")

        log_in(page, self.first, "admin")
        keys.open(self.first, "")
        for node in 2, 3:
            self.all[node].kill()

        tiles = "[...document.querySelectorAll('.tile')].map(tile => tile.lastChild.innerText)"
        page.wait(f"/^(2 not answering|1 down, 1 not answering)$/.test({tiles}[0])")
        page.wait(f"/^(state not known|at least \\d+ offline)$/.test({tiles}[1])")
        page.wait(f"/^≥ \\d offline$/.test({rows('#topics')}.find(row => row[0] === 't')[3])")
        self.assertEqual(page.events("Runtime.exceptionThrown"), [])


if __name__ == "__main__":
    harness.main()
