#!/usr/bin/env tests/python
"""Consumer groups on the command line: what members print, what they commit, and what an operator sees."""

import json
import os
import signal
import subprocess

import harness
from cluster import ClusterCase


def numbers(first, behind):
    return "".join(f"{i}\n" for i in range(first, behind))


class Groups(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node(sets=["broker.retention_check_interval_ms=100"]).start()
        self.cli(self.server, "topic", "create", "--name", "t", "--partitions", 4)

    def produce(self, first, behind):
        for part in range(4):  # sticky batches would fill one partition
            lines = "".join(f"{i}\n" for i in range(first + part, behind, 4))
            self.cli(self.server, "produce", "--topic", "t", "--partition", part, data=lines.encode())

    def consume(self, *args, **kwargs):
        return self.cli(self.server, "consume", "--topic", "t", "--group", "g", *args, **kwargs)

    def read(self, *args):
        """The records that a group has not read yet."""
        return sorted(int(line) for line in self.consume("--until-end", "--from", "beginning", *args).out.split())

    def describe(self):
        return self.cli(self.server, "group", "describe", "--name", "g", options=["--json"]).json

    def start(self, *args):
        """A member that reads on."""
        out = open(self.path(f"out{len(os.listdir(self.folder))}"), "w+b")
        self.addCleanup(out.close)
        command = [harness.CLI, "--server", self.server.server, "consume", "--topic", "t", "--group", "g", *args]
        return harness.spawn(command, stdout=out, stderr=subprocess.PIPE, stdin=subprocess.DEVNULL), out.name

    def test_members_share_the_records(self):
        self.produce(0, 4000)
        self.assertEqual(self.read("--parallel", 3), list(range(4000)))
        self.assertEqual(self.read("--parallel", 2), [])
        self.produce(4000, 4400)
        state = self.describe()
        self.assertEqual(
            [
                (p["topic"], p["partition"], p["committed"], p["end"], p["lag"], p["member"])
                for p in state["partitions"]
            ],
            [("t", p, 1000, 1100, 100, None) for p in range(4)],
        )
        self.assertTrue(all(0 < p["lag_s"] < 3600 for p in state["partitions"]), state)
        self.assertEqual((state["group"], state["state"], state["members"]), ("g", "empty", []))
        self.assertEqual(self.read(), list(range(4000, 4400)))
        self.assertEqual([(p["lag"], p["lag_s"]) for p in self.describe()["partitions"]], [(0, 0)] * 4)

    def test_a_group_begins_at_the_end(self):
        self.produce(0, 8)
        self.assertEqual(self.consume("--until-end").out, "")
        self.produce(8, 16)
        self.assertEqual(self.read(), list(range(8, 16)))

    def test_a_member_outlives_a_topic_whose_records_it_has_not_committed(self):
        self.produce(0, 8)
        member, out = self.start("--from", "beginning")
        harness.until("all is read", lambda: len(harness.read(out).split()) == 8)
        member.send_signal(signal.SIGSTOP)
        self.cli(self.server, "topic", "delete", "t")
        self.cli(self.server, "topic", "create", "t", "--partitions", 4)
        self.produce(8, 16)
        member.send_signal(signal.SIGCONT)
        harness.until(
            "the new topic is read", lambda: member.poll() is not None or len(harness.read(out).split()) == 16
        )
        member.terminate()
        self.assertNotIn(b"error:", member.communicate()[1])
        self.assertEqual(sorted(map(int, harness.read(out).split())), list(range(16)))

    def test_members_of_a_running_group(self):
        self.produce(0, 8)
        member, out = self.start("--from", "beginning", "--parallel", "2")
        harness.until("all is read", lambda: len(harness.read(out).split()) == 8)
        harness.until(
            "it is committed while nothing comes", lambda: all(p["lag"] == 0 for p in self.describe()["partitions"])
        )

        def shared():
            state = self.describe()
            return state["state"] == "stable" and [len(m["partitions"]) for m in state["members"]] == [2, 2] and state

        state = harness.until("both members have their share", shared)
        self.assertEqual(sorted(p["partition"] for m in state["members"] for p in m["partitions"]), [0, 1, 2, 3])
        self.assertEqual({p["member"] for p in state["partitions"]}, {m["id"] for m in state["members"]})
        groups = self.cli(self.server, "group", "list", options=["--json"]).json
        self.assertEqual(groups, {"groups": [{"group": "g", "state": "stable", "members": 2, "lag": 0, "lag_s": 0}]})
        for command in (
            ["group", "reset", "--group", "g", "--topic", "t", "--to", "end"],
            ["group", "delete", "--name", "g"],
        ):
            self.error(self.cli(self.server, *command, status=1), "PRECONDITION")
        member.send_signal(signal.SIGTERM)
        _, err = member.communicate(timeout=60)
        self.assertEqual(member.returncode, 130, err)
        self.assertEqual(self.describe()["state"], "empty", "it has left")
        self.produce(8, 12)
        self.assertEqual(self.read(), list(range(8, 12)), "what was printed was committed")

    def test_nothing_is_committed_before_it_is_printed(self):
        self.produce(0, 100000)
        for _ in range(4):
            member, out = self.start("--from", "beginning")
            harness.until("it prints", lambda: harness.read(out) or member.poll() is not None)
            member.kill()
            member.communicate()
            self.printed = getattr(self, "printed", b"") + harness.read(out)
        whole = {int(line) for line in self.printed[: self.printed.rfind(b"\n")].split()}
        self.assertEqual(set(range(100000)) - whole - set(self.read()), set())

    def test_until_end_leaves_partitions_that_are_added(self):
        """The command is held by a full pipe while the topic grows."""
        self.cli(self.server, "produce", "--topic", "t", "--partition", 0, data=(b"0" * 999 + b"\n") * 2000)
        member = harness.spawn(
            [
                harness.CLI,
                "--server",
                self.server.server,
                "consume",
                "t",
                "--group",
                "g",
                "--from",
                "beginning",
                "--until-end",
            ],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            stdin=subprocess.DEVNULL,
            bufsize=0,
        )
        self.addCleanup(member.kill)
        first = member.stdout.read(1)
        self.cli(self.server, "topic", "alter", "t", "--partitions", 6)
        self.cli(self.server, "produce", "--topic", "t", "--partition", 5, data=b"5\n")
        harness.until(
            "the member has the new partitions",
            lambda: [len(m["partitions"]) for m in self.describe()["members"]] == [6],
        )
        out, err = member.communicate(timeout=harness.WAIT_S)
        self.assertEqual((member.returncode, [int(line) for line in (first + out).split()]), (0, [0] * 2000), err)
        self.assertEqual(self.read(), [5])

    def test_count_leaves_the_rest(self):
        self.produce(0, 400)
        first = [int(line) for line in self.consume("--from", "beginning", "--count", 10).out.split()]
        self.assertEqual(len(first), 10)
        self.assertEqual(sorted(first + self.read()), list(range(400)))

    def test_offsets_are_reset(self):
        self.produce(0, 40)
        self.read()
        reset = ["group", "reset", "--group", "g", "--topic", "t"]
        dry = self.cli(self.server, *reset, "--to", 3, "--dry-run", options=["--json"]).json
        self.assertEqual(
            dry,
            {
                "group": "g",
                "dry_run": True,
                "losses": [],
                "partitions": [{"topic": "t", "partition": p, "offset": 3, "old_offset": 10} for p in range(4)],
            },
        )
        self.assertEqual(self.read(), [])
        self.cli(self.server, *reset, "--to", 8, "--partition", 1)
        self.assertEqual(self.read(), [33, 37])
        for to, count in (
            ("beginning", 40),
            ("-1h", 40),
            ("@1000000000000", 40),
            ("2020-02-29T12:00:00+01:00", 40),
            ("end", 0),
        ):
            self.cli(self.server, *reset, "--to", to)
            self.assertEqual(len(self.read()), count, to)
        self.assertIn("--to: expected", self.cli(self.server, *reset, "--to", "yesterday", status=2).err)
        self.error(
            self.cli(self.server, "group", "reset", "--group", "g", "--topic", "no", "--to", "end", status=1),
            "UNKNOWN_TOPIC",
        )
        self.assertEqual(self.cli(self.server, *reset, "--to", "end").err, "")
        misspelt = self.cli(self.server, "group", "reset", "--group", "gg", "--topic", "t", "--to", "end", "--dry-run")
        self.assertIn("warning: group gg did not exist", misspelt.err)
        self.cli(self.server, "group", "delete", "g")
        self.error(self.cli(self.server, "group", "describe", "g", status=1), "NOT_FOUND")
        self.assertEqual(len(self.read()), 40, "a deleted group begins anew")

    def test_a_time_in_the_future_is_refused(self):
        self.produce(0, 4)
        for command in "topic delete-records t --before", "group reset g --topic t --to":
            refused = self.cli(self.server, *command.split(), "2172-01-01T00:00:00Z", status=2)
            self.assertRegex(refused.err, f"in the future.*{command.split()[-1]} end")
        self.assertEqual(len(self.read()), 4)

    def test_a_change_with_two_targets_is_refused(self):
        for command in (
            "topic delete-records --topic d --name t --before end",
            "topic delete-records t --before 0 --before end",
            "group reset g --topic t --to end --partition 0 --partition=1",
            "group delete --group g --name h",
            "topic alter --topic d --topic t --config retention.ms=1h",
        ):
            self.assertIn("takes one value", self.cli(self.server, *command.split(), status=2).err)
        self.cli(self.server, "topic", "alter", "t", "--config", "retention.ms=1h", "--config", "segment.ms=1h")

    def test_an_invalid_name_deletes_no_topic(self):
        for name in "\N{EN DASH}help", "", "..", "x" * 250:
            self.error(self.cli(self.server, "topic", "delete", "t", name, status=1), "INVALID_ARGUMENT")
            self.cli(self.server, "topic", "describe", "t")

    def test_a_reset_beyond_the_end_of_one_partition_changes_none(self):
        self.produce(0, 11)  # the last partition ends at 2, the others at 3
        reset = ["group", "reset", "--group", "g", "--topic", "t", "--to"]
        first = self.cli(self.server, *reset, 1, "--json").json["partitions"]

        for args in [3], [3, "--dry-run"], [1790000000000, "--partition", 3]:
            refused = self.cli(self.server, *reset, *args, status=1)
            self.assertIn("partition 3, which is 2", self.error(refused, "OFFSET_OUT_OF_RANGE"))
        self.assertEqual([row["committed"] for row in self.describe()["partitions"]], [1] * 4)

        self.assertEqual([row["old_offset"] for row in first], [None] * 4)
        to_the_end = self.cli(self.server, *reset, 3, "--partition", 2)
        self.assertEqual(to_the_end.out, "t-2: continues at offset 3 (old offset 1)\n")

    def test_records_that_were_deleted_before_they_were_read(self):
        self.cli(
            self.server,
            "topic",
            "create",
            "--name",
            "short",
            "--config",
            "segment.bytes=16384",
            "--config",
            "retention.bytes=16384",
        )
        self.cli(self.server, "produce", "--topic", "short", data=b"first\n")
        read = ["consume", "--topic", "short", "--group", "s", "--from", "beginning", "--until-end"]
        self.assertEqual(self.cli(self.server, *read).out, "first\n")
        for _ in range(60):
            self.cli(self.server, "produce", "--topic", "short", "--compression", "none", data=b"x" * 1000 + b"\n")
        harness.until(
            "retention has deleted something",
            lambda: self.cli(self.server, "topic", "describe", "--name", "short", options=["--json"]).json[
                "partitions"
            ][0]["log_start"]
            > 1,
        )
        out = self.cli(self.server, *read)
        self.assertRegex(
            out.err, r"warning: short-0: the group has not read records 1 to \d+, which were deleted meanwhile"
        )
        self.assertLess(len(out.out.split()), 60)
        self.assertEqual(self.cli(self.server, *read).out, "")

    def test_lag_of_deleted_records_and_of_a_topic_that_was_left(self):
        self.cli(self.server, "group", "reset", "--group", "g", "--topic", "t", "--to", "end")
        self.cli(self.server, "produce", "--topic", "t", "--partition", 0, data=b"x\n" * 50)
        end = self.describe()["partitions"][0]["end"]
        self.cli(self.server, "topic", "delete-records", "t", "--partition", 0, "--before", end - 20)
        self.assertEqual([p["lag"] for p in self.describe()["partitions"]], [20, 0, 0, 0])
        self.cli(self.server, "topic", "create", "other")
        self.cli(self.server, "group", "reset", "--group", "g", "--topic", "other", "--to", "end")
        self.cli(self.server, "group", "delete", "g", "--topic", "t")
        self.assertEqual([p["topic"] for p in self.describe()["partitions"]], ["other"])
        self.error(self.cli(self.server, "group", "delete", "g", "--topic", "t", status=1), "NOT_FOUND")

    def test_tombstones(self):
        self.cli(
            self.server,
            "produce",
            "--topic",
            "t",
            "--partition",
            0,
            "--key-separator",
            ":",
            "--null-value",
            "NULL",
            data=b"a:1\na:NULL\nb:\nc:NULLS\n",
        )
        out = self.cli(
            self.server, "consume", "--topic", "t", "--from", "beginning", "--until-end", "--format", "json"
        ).out
        self.assertEqual(
            [(r["key"], r["value"]) for r in map(json.loads, out.splitlines())],
            [("a", "1"), ("a", None), ("b", ""), ("c", "NULLS")],
        )


class KilledOwner(ClusterCase):
    def test_the_group_goes_on(self):
        """The node that owns the group is killed twice while its members read: they read everything, and nothing
        twice."""
        cluster = self.cluster().start()
        cluster.wait_formed()
        self.cli(cluster[1], "topic", "create", "--name", "t", "--partitions", 6, "--replication", 3)
        with open(self.path("out"), "w+b") as out:
            members = harness.spawn(
                [
                    harness.CLI,
                    "--server",
                    cluster.servers,
                    "consume",
                    "--topic",
                    "t",
                    "--group",
                    "g",
                    "--from",
                    "beginning",
                    "--parallel",
                    "3",
                ],
                stdout=out,
                stderr=subprocess.PIPE,
                stdin=subprocess.DEVNULL,
            )
        self.addCleanup(members.kill)
        for round_ in range(3):
            lines = numbers(round_ * 1000, round_ * 1000 + 1000)
            self.cli(cluster.servers, "produce", "--topic", "t", data=lines.encode())
            harness.until(
                "the new records are read",
                lambda n=round_: len(harness.read(self.path("out")).split()) >= 1000 * n + 1000,
            )
            if round_ < 2:
                owner = cluster.leader("__consumer_offsets", ord("g") % 16)
                owner.kill()
                lines = numbers(10000 + round_ * 100, 10100 + round_ * 100)
                self.cli(cluster.servers, "produce", "--topic", "t", data=lines.encode())
                harness.until("a new owner answers", lambda: cluster.ask("group", "describe", "g"))
                owner.start()
                cluster.wait_in_sync("__consumer_offsets")
        members.send_signal(signal.SIGTERM)
        _, err = members.communicate(timeout=60)
        self.assertEqual(members.returncode, 130, err)
        self.assertNotIn(b"warning", err)
        read = sorted(int(line) for line in harness.read(self.path("out")).split())
        self.assertEqual(read, [*range(3000), *range(10000, 10200)])


if __name__ == "__main__":
    harness.main()
