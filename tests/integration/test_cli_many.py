#!/usr/bin/env tests/python
"""The command line with many topics, partitions and groups at once: `consume`, and the clean-up by a pattern."""

import json
import os
import select
import shlex
import subprocess

import harness
from grpc_client import Client, pb
from record_batch import Record

TIME = 1700000000000  # 2023-11-14T22:13:20Z
DAY = 86400000


class ManyCase(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node().start()

    def do(self, line, **options):
        return self.cli(self.server, *shlex.split(line), **options)

    def send(self, topic, *records):
        lines = "\n".join(json.dumps({"partition": 0, **record}) for record in records)
        self.do(f"produce {topic} --format json --keep-partitions", data=lines.encode())

    def fill(self, topic, partitions=1, values="xy"):
        """Create a topic. Each partition gets a record for each of the values, one day apart."""
        self.do(f"topic create {topic} --partitions {partitions} --config retention.ms=-1")
        self.send(
            topic,
            *(
                {"partition": p, "value": value, "timestamp": TIME + i * DAY}
                for p in range(partitions)
                for i, value in enumerate(values)
            ),
        )

    def start(self, line):
        """Start `consume`. Its output goes to the files "out" and "err"."""
        with open(self.path("out"), "wb") as out, open(self.path("err"), "wb") as err:
            command = [harness.CLI, "--server", self.server.server, "consume", *shlex.split(line)]
            process = harness.spawn(command, stdin=subprocess.DEVNULL, stdout=out, stderr=err)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def await_text(self, name, text):
        harness.until(
            lambda: f"{name} has {text}: {harness.read(self.path('out'))} {harness.read(self.path('err'))}",
            lambda: text.encode() in harness.read(self.path(name)),
        )


class Reading(ManyCase):
    def read(self, options):
        return " ".join(sorted(self.do(f"consume --until-end --format %t%p%v {options}").out.split()))

    def test_topics_patterns_and_partitions(self):
        self.fill("a1", 3)
        for topic in "a2", "b", "_schemas":
            self.fill(topic)

        for options, expected in {
            "a2 b": "a20x a20y b0x b0y",
            "-t a2,b --name b 'a[2]' --last 1": "a20y b0y",
            "'*' --from 2023-11-15 --parallel 3": "a10y a11y a12y a20y b0y",
            "'a?' --until 2023-11-15 --partition 0,2-9": "a10x a12x a20x",
            "a1 -p 2 -p 1-2 --from 1": "a11y a12y",
            "'_*' _schemas --filter value=y": "_schemas0y",
            "'a*' b --group g --until 1 --parallel 2": "a10x a11x a12x a20x b0x",
            "'a*' b --group g": "a10y a11y a12y a20y b0y",
        }.items():
            self.assertEqual(self.read(options), expected, options)
        self.assertEqual(len(self.read("'*' --count 7 --parallel 4").split()), 7)

        # Without a format, a record has its topic wherever that could be another one.
        for options, expected in {
            "'b*' -e": "b\tx\nb\ty\n",
            "b b -e": "x\ny\n",
            "'b*' -e --format value": "x\ny\n",
            "'b*' --group script --from beginning --count 2": "x\ny\n",
        }.items():
            self.assertEqual(self.do(f"consume {options}").out, expected, options)

        self.assertIn('warning: no topic matches "c*"', self.do("consume b 'c*' -e").err)
        for options, code in {
            "'c*'": "UNKNOWN_TOPIC",
            "'__*'": "UNKNOWN_TOPIC",
            "b c": "UNKNOWN_TOPIC",
            "a1 b -p 0-1": "UNKNOWN_PARTITION",
            "'a*' -p 3": "UNKNOWN_PARTITION",
        }.items():
            refused = self.do(f"consume -e {options}", status=1)
            self.error(refused, code)
            self.assertEqual(refused.out, "")
        for partitions in "2-1", "1,", "1-", "-1", "0-2147483648", "1-2-3", "0 --group g":
            self.assertIn("--partition", self.do(f"consume b --partition {partitions}", status=2).err)

    def test_headers_and_times_in_a_format(self):
        self.do("topic create t --config retention.ms=-1")
        headers = [{"name": name, "value": value} for name, value in [("a", "1"), ("b", None), ("a", "2=é")]]
        self.send("t", {"value": "x", "headers": headers, "timestamp": TIME + 7}, {"value": "y", "timestamp": TIME})

        self.assertEqual(
            self.do(
                "consume t -e --format '%d %T [%h] [%h{a}%h{b}%h{c}] %%h{%v}'", env={**os.environ, "TZ": "JST-9"}
            ).out,
            f"2023-11-14T22:13:20.007Z {TIME + 7} [a=1,b=NULL,a=2=é] [2=é] %h{{x}}\n"
            f"2023-11-14T22:13:20.000Z {TIME} [] [] %h{{y}}\n",
        )
        self.assertIn("closing }", self.do("consume t --format '%h{a'", status=2).err)


class Listing(ManyCase):
    def test_the_sizes_of_many_topics_take_no_request_each(self):
        names = [f"t{number:02}" for number in range(40)]
        with Client(self.server) as client:
            for number, name in enumerate(names):
                client.api.CreateTopic(pb.CreateTopicRequest(name=name, partitions=2))
                for partition in range(number % 3):
                    client.produce(name, partition, [Record(value=bytes(100 * number))])

        def descriptions():
            return sum(
                n for key, n in self.server.metrics().items() if "requests_total" in key and "DescribeTopic" in key
            )

        def sizes(pattern):
            return {
                row["name"]: row["bytes"]
                for row in self.do(f"topic list --json --timeout-ms 60000 {pattern}").json["topics"]
            }

        described = sizes("t[01]?") | sizes("t[23]?")
        self.assertEqual([described[name] > 0 for name in names], [number % 3 > 0 for number in range(40)])

        before = descriptions()
        self.assertGreaterEqual(before, len(names))
        self.assertEqual(sizes("*"), described)
        self.assertEqual(descriptions(), before)


class Following(ManyCase):
    def test_a_pattern_follows_topics_that_come_grow_and_go(self):
        self.fill("a1", 2, "o")
        self.fill("named", 3, "o")
        process = self.start("'a*' 'c*' named --from beginning --parallel 2 --format %t-%p-%v")
        self.await_text("err", 'no topic matches "c*" yet')
        for first in "a1-0-o", "a1-1-o":
            self.await_text("out", first)

        self.do("topic delete a1")
        for topic in "a1", "c", "other":
            self.fill(topic, 1, "n")
        self.await_text("out", "c-0-n")
        self.await_text("out", "a1-0-n")
        self.await_text("err", "a1-1: the topic was deleted")

        added = [("c", 1), ("named", 3), ("named", 4), ("named", 5)]
        self.do("topic alter c --partitions 2")
        self.do("topic alter named --partitions 6")
        for topic, partition in added:
            self.send(topic, {"partition": partition, "value": "n"})
        for topic, partition in added:
            self.await_text("out", f"{topic}-{partition}-n")

        self.assertCountEqual(
            harness.read(self.path("out")).decode().split(),
            "a1-0-o a1-1-o named-0-o named-1-o named-2-o a1-0-n c-0-n".split() + [f"{t}-{p}-n" for t, p in added],
        )
        self.do("topic delete named")
        self.assertEqual(process.wait(harness.WAIT_S), 1, "a topic that was named must exist")

    def test_a_pattern_waits_for_its_first_topic(self):
        process = self.start("'a*' --partition 1 --count 1")
        self.await_text("err", "yet")
        self.fill("a", 2, "x")
        self.assertEqual(process.wait(harness.WAIT_S), 0)
        self.assertEqual(harness.read(self.path("out")), b"a\tx\n")


class Deleting(ManyCase):
    def names(self, noun):
        return [name for name in self.do(f"{noun} list --quiet").out.splitlines() if not name.startswith("__")]

    def answer(self, line, text):
        """Run a command on a terminal, and type a line. Returns its exit status."""
        leader, follower = harness.terminal()
        self.addCleanup(os.close, leader)
        command = [harness.CLI, "--server", self.server.server, *shlex.split(line)]
        process = harness.spawn(command, stdin=follower, stdout=subprocess.DEVNULL, stderr=follower)
        os.close(follower)

        seen = b""
        while b"[y/N]" not in seen:
            self.assertTrue(select.select([leader], [], [], harness.WAIT_S)[0], seen)
            seen += os.read(leader, 4096)
        self.assertRegex(seen, rb"^(would delete topic a\d\r\ntopic a\d: this deletes .*\r\n){2}Delete 2 topics\?")
        self.do("topic create a3 --if-not-exists")
        os.write(leader, text)
        return process.wait(harness.WAIT_S)

    def test_topics(self):
        topics = ["__mine", "_schemas", "a1", "a2", "b", "c"]
        for topic in topics:
            self.do(f"topic create {topic}")

        self.assertEqual(self.do("topic delete 'a*' --dry-run").out, "would delete topic a1\nwould delete topic a2\n")
        planned = self.do("topic delete 'a*' a2 x --dry-run --json", status=1).json
        self.assertEqual([len(row.pop("losses", [])) for row in planned["topics"]], [1, 0, 1])
        self.assertEqual(
            planned,
            {"topics": [{"name": "a2"}, {"name": "x", "error": "UNKNOWN_TOPIC"}, {"name": "a1"}], "dry_run": True},
        )
        unconfirmed = self.do("topic delete 'a*' b", data=b"y\n", status=1)
        self.assertRegex(unconfirmed.err, "(?s)would delete topic a1.*PRECONDITION.*--yes")
        self.error(self.do("topic delete b 'a.+' --yes", status=1), "INVALID_ARGUMENT")
        self.assertIn('no topic matches "_*"', self.error(self.do("topic delete '_*' -y", status=1), "UNKNOWN_TOPIC"))
        self.assertEqual(self.do("topic delete 'x*' --if-exists --json").json, {"topics": [], "unmatched": ["x*"]})
        self.assertEqual(self.do("topic list --quiet").out.split(), topics)

        self.assertEqual(self.answer("topic delete 'a*'", b"yes\n"), 0)
        self.assertEqual(self.names("topic"), ["_schemas", "a3", "b", "c"], "a3 was not in the preview")
        self.do("topic create a2")
        self.assertEqual(self.answer("topic delete 'a*'", b"\n"), 1)

        done = self.do("topic delete 'x*' '*' --yes --json", status=1).json
        self.assertEqual(done, {"topics": [{"name": name} for name in ("a2", "a3", "b", "c")], "unmatched": ["x*"]})
        self.assertEqual(self.do("topic list --quiet").out.split(), ["__mine", "_schemas"])

    def test_groups(self):
        self.fill("t")
        self.fill("u")
        for group in "a*", "a1", "a2", "b", "c", "streamit.plugin":
            self.do(f"group reset '{group}' --topic t --to end")
        self.do("group reset a2 --topic u --to end")
        self.start("t --group a0 --from beginning")
        self.await_text("out", "y")

        self.assertEqual(self.do("group delete 'a*'").out, "deleted group a*\n", "a name comes before a pattern")
        self.assertEqual(
            self.do("group delete 'a*' --dry-run").out,
            "would delete group a0 (in use by 1 member)\nwould delete group a1\nwould delete group a2\n",
        )
        self.error(self.do("group delete 'a*'", status=1), "PRECONDITION")
        self.error(self.do("group delete b \N{EN DASH}dry-run", status=1), "INVALID_ARGUMENT")
        self.assertEqual(
            self.do("group delete 'a[12]' --topic u --yes --json").json["groups"],
            [{"name": "a1", "skipped": True}, {"name": "a2", "topic": "u"}],
        )
        self.assertEqual(self.do("group delete b c").out, "deleted group b\ndeleted group c\n")

        partial = self.do("group delete '*' --yes --json", status=1)
        self.assertEqual(
            partial.json, {"groups": [{"name": "a0", "error": "PRECONDITION"}, {"name": "a1"}, {"name": "a2"}]}
        )
        self.assertRegex(partial.err, "(?s)a0.*1 of 3 groups could not be deleted")
        self.assertEqual(self.names("group"), ["a0", "streamit.plugin"])
        self.error(self.do("group delete 'streamit.*' --yes", status=1), "NOT_FOUND")


if __name__ == "__main__":
    harness.main()
