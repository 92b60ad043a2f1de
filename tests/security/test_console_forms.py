#!/usr/bin/env tests/python
"""The console's forms in a browser, by keyboard: topic settings, deletion by a pattern, and time zones. Also what its
pages say about events, idle groups and a site that is offline."""

import subprocess
import unittest

import browser
import forwarder_case
import harness
import receiver
from console_actions import BrowserCase, Keyboard
from console_case import ConsoleRequests, InBrowser, produce, rows
from grpc_client import Client, pb

FIELDS = "[...document.querySelectorAll('dialog .settings [name]')].filter(field => field.checkVisibility())"
USUAL = ["retention.ms", "retention.bytes", "cleanup.policy", "min.insync.replicas", "max.message.bytes"]
COMMANDS = "[...document.querySelectorAll('.command > span')].filter(e => e.checkVisibility()).map(e => e.innerText)"


class Data(ConsoleRequests, harness.TestCase):
    def test_settings_come_from_the_table(self):
        node = self.node(sets=["broker.retention_ms=3d"]).start()
        self.cli(node, "topic", "create", "t", "--config", "preallocate=true", "--config", "delete.retention.ms=1h")
        new, old = ({row["key"]: row for row in self.get(node, "settings", name=n)[1]["settings"]} for n in ("", "t"))

        self.assertEqual(sorted((row["rank"], key) for key, row in new.items() if row["rank"]), [*enumerate(USUAL, 1)])
        self.assertEqual([new["retention.ms"][name] for name in ("fallback", "unit", "min")], ["259200000", "ms", "-1"])
        self.assertEqual(new["flush.policy"]["choices"], ["onroll", "interval", "commit"])
        self.assertIn("storage_mmap", new["storage"]["choices"])
        self.assertEqual([one["min.insync.replicas"]["fallback"] for one in (new, old)], ["auto", "1"])

        self.assertEqual(set(old) - set(new), {"preallocate"}, "a setting without an effect is shown only if it is set")
        self.assertNotIn("follower.replication.throttled.rate", new)
        self.assertIn("needs cleanup.policy=compact", old["delete.retention.ms"]["warning"])
        self.assertEqual(old["delete.retention.ms"]["help"], new["delete.retention.ms"]["help"])
        self.assertEqual(self.get(node, "settings", name="missing")[0], 404)

        for pattern, names in ("*", ["t"]), ("?", ["t"]), ("T", []), ("[s-u]", ["t"]), ("t?", []):
            answer = self.get(node, "topics", match=pattern, internal=0)[1]
            self.assertEqual(([row[0] for row in answer["topics"]], list(answer["ids"])), (names, names), pattern)
        self.assertEqual(self.get(node, "groups", match="*" * 250)[0], 400)


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Forms(BrowserCase):
    def own_settings(self, topic):
        settings = self.get_json("topic", name=topic)["settings"]
        return {key: value for key, value, source, _ in settings if source == "topic" and key != "storage"}

    def create(self, *topics):
        for topic in topics:
            self.streamit("topic", "create", topic, "--replication", 3)

    def topics(self):
        return sorted(row[0] for row in self.get_json("topics", internal=0)["topics"])

    def groups(self):
        return sorted(row["group"] for row in self.streamit("group", "list", "--json").json["groups"])

    def dialog_text(self, keys):
        return keys.page.run("document.querySelector('dialog').innerText")

    def test_without_logins(self):
        keys = self.start()
        self.check_settings(keys)
        self.check_deleting_topics(keys)
        self.check_deleting_groups(keys)
        self.assertEqual(keys.page.events("Runtime.exceptionThrown"), [])

    def check_settings(self, keys):
        page = keys.page
        keys.open(self.first, "topics")
        self.assertEqual(page.run(COMMANDS), [])
        keys.begin("Create", topic="t", replication="3")
        self.assertEqual(page.run(f"{FIELDS}.map(field => field.name)"), USUAL)
        self.assertEqual(
            page.run(f"{FIELDS}.map(field => field.placeholder ?? [...field.options].map(o => o.text).join('|'))"),
            ["7 days (default)", "no limit (default)", "delete (default)|delete|compact|compact,delete"]
            + ["auto (default)", "2 MiB (default)"],
        )

        for text, message in ("7", "Add a unit"), ("1 GiB", "Expected"), ("1M", "Expected"), ("0.1 ms", "less than"):
            keys.fill(**{"retention.ms": text})
            self.assertIn(message, keys.submit())
        keys.fill(**{"retention.ms": "1.5 days", "retention.bytes": "1 GiB", "cleanup.policy": "compact,"})
        keys.tab_to("dialog summary")
        page.press("Enter")
        keys.fill(**{"flush.policy": "commit", "segment.bytes": "5 MB", "segment.ms": "no limit"})
        self.assertEqual(keys.submit(), "Created the topic t.")

        expected = {"retention.ms": "129600000", "retention.bytes": str(1 << 30), "cleanup.policy": "compact,delete"}
        expected |= {"flush.policy": "commit", "segment.bytes": "5000000", "segment.ms": str(2**63 - 1)}
        self.assertEqual(self.own_settings("t"), expected)
        page.wait("$('page').innerText.includes('compacted · retention 36 h or 1 GiB per partition')")

        keys.begin("Configure")
        self.assertEqual(keys.submit(), "Nothing has been changed.")
        keys.fill(**{"retention.ms": "forever", "retention.bytes": "", "min.insync.replicas": "4"})
        self.assertEqual(
            keys.preview()[:2],
            [["retention.ms", "36 h", "no limit"], ["retention.bytes", "1 GiB", "no limit (default)"]],
        )
        self.assertIn("exceeds the replication", keys.submit())
        messages = ["retention.ms: no", "t-0 has", "metadata_raft: no", "no leader", "failed. So"]
        self.assertEqual([text[0] for text in page.run(f"{messages}.map(capital)")], list("rtmNF"))
        keys.fill(**{"min.insync.replicas": "3"})
        self.assertEqual(keys.submit(), "Changed retention.ms, retention.bytes, min.insync.replicas of t.")
        page.wait("$('page').innerText.includes('retention unlimited')")
        del expected["retention.bytes"]
        self.assertEqual(self.own_settings("t"), expected | {"retention.ms": "-1", "min.insync.replicas": "3"})

        # A command stays if it has no button, or if the node allows no actions.
        for node, count in (self.first, 2), (self.all[2], 3):
            keys.open(node, "topic=t&tab=partitions")
            self.assertEqual(len(page.run(COMMANDS)), count)

    def check_deleting_topics(self, keys):
        self.create("tmp-1", "tmp-2", "tmp-3", "a-tmp-4", "_schemas", "__own")
        self.streamit("produce", "tmp-2", data=b"a\nb\n")
        keys.open(self.first, "topics")

        self.assertEqual(keys.do("Delete by", pattern="_*"), "")
        self.assertRegex(self.dialog_text(keys), r"(?s)No topic that.*are internal: __own, _schemas\.")
        keys.fill(pattern="tmp-?")
        self.assertEqual(keys.submit(), "")
        self.assertEqual([row[::2] for row in keys.preview()], [["tmp-1", "0"], ["tmp-2", "2"], ["tmp-3", "0"]])

        # Another pattern needs another preview, and a preview needs its confirmation.
        keys.fill(confirm="3 topics", pattern="tmp-*")
        self.assertEqual((keys.submit(), keys.submit(), len(self.topics())), ("", "", 7))

        self.streamit("topic", "delete", "tmp-3")
        self.create("tmp-3", "tmp-late")
        keys.fill(confirm="3 topics")
        self.assertEqual(keys.submit(), "Deleted 2 of 3 topics. Not deleted: tmp-3.")
        self.assertIn("created again", keys.preview()[0][1])
        self.assertEqual(self.topics(), ["__own", "_schemas", "a-tmp-4", "t", "tmp-3", "tmp-late"])

        keys.fill(pattern="*tmp*")
        keys.submit()
        keys.fill(confirm="3 topics")
        self.assertEqual((keys.submit(), self.topics()), ("Deleted 3 topics.", ["__own", "_schemas", "t"]))

    def check_deleting_groups(self, keys):
        old = [f"old-<b>&{i}" for i in range(6)]  # with several coordinators
        for group in *old, "new", "streamit.old-":
            self.streamit("group", "reset", group, "--topic", "t", "--to", "beginning")
        member = harness.spawn(
            [harness.CLI, "--server", self.all.servers, "consume", "t", "--group", "old-busy"],
            stderr=subprocess.DEVNULL,
        )
        self.addCleanup(member.wait)
        self.addCleanup(member.terminate)

        keys.open(self.first, "groups")
        keys.page.wait(f"{rows('#groups')}.some(row => row[0] === 'old-busy' && row[2] === '1')")
        keys.page.wait(f"{rows('#groups')}.some(row => [row[0], row[3], row[5]].join() === 'new,0,no members')")

        self.assertIn("Enter a pattern", keys.do("Delete by", pattern=" "))
        keys.cancel()

        self.assertEqual((keys.do("Delete by", pattern="*old-*"), [row[0] for row in keys.preview()]), ("", old))
        self.assertIn("have members: old-busy.", self.dialog_text(keys))
        self.assertIn("belong to plugins: streamit.old-.", self.dialog_text(keys))
        keys.fill(confirm="6 groups")
        self.assertEqual((keys.submit(), self.groups()), ("Deleted 6 groups.", ["new", "old-busy", "streamit.old-"]))

    def test_with_logins(self):
        keys = self.start(secured=True)
        self.populate("g", "g-own", "g-revoked")
        self.streamit("user", "create", "eve", "--new-password-file", self.password_file)
        self.grant("--allow", "describe", "--topic", "t*", "--group", "g*")
        self.log_in(keys.page, "eve", self.first.http)
        for kind in "topics", "groups":
            keys.open(self.first, kind)
            self.assertEqual(keys.offered(), [])
        self.grant("--allow", "all", "--topic", "t-*", "--group", "g-*")

        # She may not see the defaults of the cluster, but gets the same form.
        keys.open(self.first, "topics")
        self.assertIn("User:eve may not", keys.do("Create", topic="other", **{"retention.ms": "2 h"}))
        self.assertEqual(keys.page.run(f"{FIELDS}[0].placeholder"), "default")
        keys.fill(topic="t-own")
        self.assertEqual(
            (keys.submit(), self.own_settings("t-own")["retention.ms"]), ("Created the topic t-own.", "7200000")
        )

        self.create("hidden", "t-revoked")
        for kind, kept in ("topics", "t"), ("groups", "g"):
            keys.open(self.first, kind)
            keys.do("Delete by", pattern="*")
            self.assertEqual([row[0] for row in keys.preview()], [f"{kept}-own", f"{kept}-revoked"])
            self.assertIn(f"you may not delete them: {kept}.", self.dialog_text(keys))

            self.grant("--deny", "delete", f"--{kind[:-1]}", f"{kept}-revoked")
            keys.fill(confirm=f"2 {kind}")
            self.assertEqual(keys.submit(), f"Deleted 1 of 2 {kind}. Not deleted: {kept}-revoked.")
            self.assertIn("User:eve may not", keys.preview()[0][1])
        for topic in "hidden", "t-revoked":
            self.streamit("topic", "delete", topic)

        # These dialogs send the same requests as those for one topic or group, and no address opens them.
        self.grant("--allow", "all", "--topic", "*", "--group", "*")
        self.attack(keys.page)
        keys.open(self.first, "topics&deleteTopics&pattern=*&confirm=1+topic")
        self.assertFalse(keys.page.run("!!document.querySelector('dialog')"))


@unittest.skipUnless(browser.PROGRAM, "no Chromium here: apt-get install chromium-headless-shell")
class Pages(InBrowser, forwarder_case.ForwarderCase):
    def test_times(self):
        node = self.node().start()
        self.cli(node, "topic", "create", "t")
        winter, summer = 1736935200000, 1752573600000  # 10:00 UTC
        produce(node, "t", 0, [pb.Record(value=b"x", timestamp_ms=ms) for ms in (winter, summer)])

        page = self.page(node)
        page.call("Emulation.setTimezoneOverride", timezoneId="America/St_Johns")
        self.go(page, topic="t", time=winter)
        local = ["2025-01-15 06:30:00.000 UTC-3:30", "2025-07-15 07:30:00.000 UTC-2:30"]
        self.assertEqual(self.shown(page, "2 records", column=0), local)

        keys = Keyboard(page)
        keys.tab_to("#zone")
        page.call("Input.dispatchKeyEvent", type="char", text="U")
        page.wait("$('records').innerText.includes('2025-07-15 10:00:00.000 UTC')")

        # The choice lasts, and also applies to a time that the user enters.
        keys.open(node, f"topic=t&time={winter}")
        self.assertEqual(page.run("[$('zone').value, $('time').value]"), ["utc", "2025-01-15T10:00"])
        page.run("$('time').value = '2025-07-15T10:00'; $('search').click()")
        self.assertIn(f"time={summer}", page.run("location.hash"))

    def test_merged_events(self):
        node = self.node().start()
        with Client(node) as client:
            for i in range(5):
                client.api.CreateTopic(pb.CreateTopicRequest(name=f"t{i}", partitions=1), timeout=harness.WAIT_S)

        page = self.page(node, "events")
        page.wait("$('events').innerText.includes('t4')")
        text = page.run(
            """isUtc = true;
            const lines = state.lines.filter(({line}) => /^t\\d$/.test(line.topic))
                .map((one, i) => ({...one, ms: 1e12 + 6e4 * i}));
            eventsOf(lines).map(event => element('p', '', clock(event.first.ms), ' ', ...eventText(event)).innerText)"""
        )
        self.assertEqual(
            text,
            [
                "2001-09-09 01:50:40 UTC Topic created (5 times since 2001-09-09 01:46:40 UTC)"
                " · topic t4, t3, t2 and 2 more"
            ],
        )

    def test_a_site_that_is_offline(self):
        self.start_centre()
        self.start_site(partitions=1)
        forwarder_case.produce(self.site.kafka, "sales", forwarder_case.numbered(0, 3))
        self.wait_forwarded()
        page = self.page(self.site, "groups")
        page.wait(f"$('state').innerText === 'healthy' && {rows('#groups')}[0][5] === 'keeps up'")

        self.centre.stop()
        forwarder_case.produce(self.site.kafka, "sales", forwarder_case.numbered(3, 10))
        page.wait("$('problems').innerText.includes('7 records wait')")
        self.assertRegex(
            page.run("$('problems').innerText"), r"^Warning\sforwarder_kafka on Node 1: the centre \S+ is away"
        )
        page.wait(f"{rows('#groups')}[0][3] === '7' && /^(behind|rising|steady)$/.test({rows('#groups')}[0][5])")
        self.assertEqual(page.run(rows("#groups"))[0][0], forwarder_case.GROUP)

        self.tab_to(page, "forwarder_kafka")
        page.wait(r"/away since (\S+ )?[\d:]+ UTC.*7 records wait/.test($('stuck')?.innerText)")

        # The nodes of a site have one problem together.
        merged = page.run(
            """const {answer} = state.nodes.get(1);
            reportedProblems([{answer}, {answer: {...answer, id: 2}}])
                .map(([, ...parts]) => element('p', '', ...parts).innerText)"""
        )
        self.assertRegex("|".join(merged), r"^forwarder_kafka on Nodes 1, 2: [^|]* 14 records wait[^|]*$")

        self.go(page, groups=1)
        self.centre.start()
        page.wait(f"$('state').innerText === 'healthy' && {rows('#groups')}[0][3] === '0'")
        self.go(page, events=1)
        page.wait("/The centre responds again[^]*is away since/.test($('events').innerText)")
        self.assertEqual(page.complaints(), [])

    def test_dead_letters_and_a_receiver_that_is_away(self):
        target = receiver.Receiver(lambda request: (400, {}, b"<img src=x>"))
        self.addCleanup(target.close)
        config = harness.with_plugins(self.folder, receiver.plugin(target.url, dead_letter_topic="dead"))
        node = self.node(config=config).start()
        for topic in "orders", "dead":
            self.cli(node, "topic", "create", topic, "--partitions", 1)
        self.cli(node, "produce", "orders", data=b"1\n")

        page = self.page(node, "groups")
        page.wait("$('problems').innerText.includes('Node 1: 1 record went to the dead-letter topic dead,')")
        links = page.run("[...$('problems').querySelectorAll('a, img')].map(e => e.innerText)")
        self.assertEqual(links[-3:], ["forwarder_http", "Node 1", "dead"])

        target.close()
        self.cli(node, "produce", "orders", data=b"2\n")
        page.wait("!$('all-problems').hidden")
        page.run("$('all-problems').click()")
        page.wait(
            r"/forwarder_http on Node 1: the receiver \S+ is away.* 1 record waits/.test($('problems').innerText)"
        )
        self.assertRegex(page.run("awayText(['and 1 record waits.', 'and 5 records wait.'])"), "^and 6 records wait")

        self.tab_to(page, "forwarder_http")
        page.wait("/is away/.test($('stuck')?.innerText) && /dead-letter topic/.test($('stuck').innerText)")
        self.assertEqual(page.complaints(), [])


if __name__ == "__main__":
    harness.main()
