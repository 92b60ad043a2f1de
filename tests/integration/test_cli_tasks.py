#!/usr/bin/env tests/python
"""Everyday tasks on the command line: lists, ranges, filters, resets and traces (guides/command-line.md)."""

import json
import os
import shlex
import subprocess
import time

import grpc_client
import harness
from cluster import ClusterCase
from grpc_client import pb

TIME = 1700000000000


class CliTaskCase(ClusterCase):
    def do(self, line, **options):
        return self.cli(self.server, *shlex.split(line), **options)

    def send(self, target, records):
        self.do(f"produce {target} --format json", data="\n".join(map(json.dumps, records)).encode())

    def groups(self, options=""):
        return self.do(f"group list --json {options}").json["groups"]

    def committed(self, group):
        rows = self.do(f"group describe {group} --json").json["partitions"]
        return {f"{row['topic']}-{row['partition']}": row["committed"] for row in rows}


class OneNode(CliTaskCase):
    def setUp(self):
        super().setUp()
        self.server = self.node().start()
        self.do("topic create t --config retention.ms=-1")

    def offsets(self, options):
        return [int(line) for line in self.do(f"consume t --format %o {options}").out.split()]

    def test_ranges(self):
        self.send("t", [{"value": "x", "timestamp": TIME + 10 * i} for i in range(6)])
        self.do("topic delete-records t --before 1")

        for options, expected in {
            f"--from @{TIME + 20} --until @{TIME + 40}": [2, 3],
            f"--from @{TIME + 21} --until @{TIME + 29}": [],
            f"--from 5 --until @{TIME + 20}": [],
            f"--last 1 --until @{TIME + 41}": [4],
            "--from 4 --until -1s": [4, 5],
            "--from 4 --until 99": [4, 5],
            "--last 3 --until 0": [],
            "--group g --until 3": [1, 2],
            "--group g --until end": [3, 4, 5],
        }.items():
            self.assertEqual(self.offsets(options), expected, options)

        self.assertIn("--until is before --from", self.do("consume t --from -1h --until -2h", status=2).err)

    def test_a_time_range_has_all_its_records(self):
        self.send("t", [{"value": "x", "timestamp": TIME + ms} for ms in (10, 90, 12, 1, 20, 19)])

        self.assertEqual(self.offsets(f"--from @{TIME + 10} --until @{TIME + 20}"), [0, 2, 5])
        self.assertEqual(self.offsets(f"--until @{TIME + 20} --count 3"), [0, 2, 3])
        self.assertEqual(self.offsets(f"--from 2 --until @{TIME + 20} --filter x"), [2, 3, 5])

        # A start time alone is a position.
        result = self.do(f"consume t --format %o --until-end --from @{TIME + 15}")
        self.assertEqual((result.out.split(), result.err.count("before the time of --from")), (list("12345"), 1))
        self.assertNotIn("--from", self.do(f"consume t --until-end --from @{TIME + 1}").err)

        # A group commits no record that it has not printed.
        self.assertEqual(self.offsets(f"--group g --until @{TIME + 20}"), [0])
        self.assertEqual(self.offsets("--group g --until end"), [1, 2, 3, 4, 5])

    def test_the_lag_in_seconds_is_that_of_the_first_unread_record(self):
        for codec in "none", "zstd":
            self.do(f"topic create {codec} --config retention.ms=-1")
            records = [{"value": "x", "timestamp": TIME + 10**10 * i} for i in range(3)]
            self.send(f"{codec} --compression {codec} --linger-ms 10000", records)

            for offset, record in enumerate(records):
                self.do(f"group reset {codec} --topic {codec} --to {offset}")
                (row,) = self.do(f"group describe {codec} --json").json["partitions"]
                self.assertAlmostEqual(row["lag_s"], time.time() - record["timestamp"] / 1000, delta=10**6)

    def test_the_lag_in_seconds_leaves_out_compacted_records(self):
        self.server.stop()
        self.server.sets += ["broker.compaction_interval_ms=50", "broker.retention_check_interval_ms=100"]
        self.server.start()
        self.do("topic alter t -c cleanup.policy=compact -c max.compaction.lag.ms=100")
        records = [{"key": key, "value": "x", "timestamp": TIME + 10**10 * i} for i, key in enumerate("abcac")]
        for batch in records[:3], records[3:]:
            self.send("t --linger-ms 10000", batch)
        harness.until("the first batch has only its second record", lambda: self.offsets("-e") == [1, 3, 4])

        for offset, unread in (0, 1), (2, 3):
            self.do(f"group reset g --topic t --to {offset}")
            (row,) = self.do("group describe g --json").json["partitions"]
            self.assertAlmostEqual(row["lag_s"], time.time() - records[unread]["timestamp"] / 1000, delta=10**6)

    def test_a_read_to_the_end_can_print_something(self):
        self.send("t", [{"value": "x"}] * 2)
        self.assertEqual(self.offsets("-e"), [0, 1])
        self.assertEqual(self.offsets("--from 0 --until 1"), [0])
        for empty in "--from end -e", "--from end --until 1", "--until beginning", "--from 1 --until 1":
            self.assertIn("--from", self.do(f"consume t {empty}", status=2).err)

        # A new group starts at the end, and that is said once.
        self.assertIn("--from beginning", self.do("consume t --group g -e").err)
        self.assertNotIn("warning", self.do("consume t --group g -e").err)

    def test_filters(self):
        first = {"id": 2**53 + 1, "sum": 20.0, "to": {"city": "Berlin"}, "items": [{"n": 1}, {"n": 2}], "a.b": True}
        second = {"huge": 2**64, "sum": 19.99, "to": None, "items": [{"n": 2}], "tags": ["x=y"]}
        headers = [{"name": "via.app", "value": value} for value in ("web", "shop")]
        self.send(
            "t",
            [
                {"key": "k1", "value": json.dumps(first), "headers": headers},
                {"key": "k10", "value": json.dumps(second)},
                {"key": '{"id":7}', "value": "\0berlin"},
                {"value": None},
            ],
        )

        for conditions, expected in {
            "key=k1": [0],
            "key~K1 key!=k1": [1],
            "key.id=7": [2],
            "value=null": [3],
            "value~BERLIN": [0, 2],
            "header.via.app=shop": [0],
            "header.via~": [],
            "value.to.city!=Berlin": [1, 2, 3],
            "value.to~berl value.sum=20 value.a.b=true": [0],
            "value.to=null value.sum=19.99 value.tags=x=y": [1],
            f"value.id={2**53}": [],
            "value.items.n=2": [0, 1],
            "value.items.0.n=2": [1],
        }.items():
            options = " ".join(f"--filter {condition}" for condition in conditions.split())
            self.assertEqual(self.offsets(f"--until end {options}"), expected, conditions)

        self.assertEqual(self.do("consume t --until end --filter key.id=7").err.count("it is not JSON"), 1)
        for wrong in "key", "header=x", "key==x":
            self.assertIn("--filter: expected", self.do(f"consume t --filter {wrong}", status=2).err)

        found = self.do("consume t --until-end --format %o --filter value.to.city=Berlin")
        self.assertEqual((found.out, "has the field" in found.err), ("0\n", False))
        self.assertIn("has the field value.to.town", self.do("consume t --until-end --filter value.to.town=x").err)

        # --count counts matches, and the group continues after the last of them.
        self.assertEqual(self.offsets("--group g --from beginning --filter key=k10 --count 1"), [1])
        self.assertEqual(self.committed("g"), {"t-0": 2})

    def test_filters_with_comparisons_and_escapes(self):
        """lib/serde/tests/test_expression.c has the details of the language."""
        values = [json.dumps({"total": total, "name": name}) for total, name in ((490, "Chloé"), (491, "A"), (7, "B"))]
        self.send("t", [{"value": value} for value in values])

        self.assertEqual(self.offsets("--until-end --filter 'total > 490 or \"Chloé\"'"), [0, 1])
        self.assertEqual(self.offsets("--until-end --filter 'name = A or name = B' --filter 'not total > 9'"), [2])
        self.assertIn("has the field value.sum", self.do("consume t -e --filter 'total < 9 or not sum > 1'").err)
        self.assertIn("after a single =", self.do("consume t --filter 'total == 7'", status=2).err)
        self.assertIn("at position 15, found the end", self.do("consume t --filter '(name = Köln 1'", status=2).err)

        # A program gets the bytes, and a person the letter.
        self.assertEqual(self.do("consume t -e --filter Chloé").out, values[0] + "\n")
        leader, follower = harness.terminal()
        self.addCleanup(os.close, leader)
        self.addCleanup(os.close, follower)
        words = [harness.CLI, "--server", self.server.server, "consume", "t", "-e", "--filter", "Chloé"]
        subprocess.run(words, stdout=follower, stderr=subprocess.DEVNULL, timeout=harness.WAIT_S, check=True)
        self.assertIn('"name": "Chloé"', os.read(leader, 1000).decode())

    def test_a_filter_reads_nested_arrays_only_once(self):
        # Reading each level again would take minutes.
        self.send("t", [{"value": '{"a":' + "[" * 2000 + "1," * 200_000 + "2" + "]" * 2000 + "}"}] * 2)
        self.assertEqual(self.offsets("--until end --filter value.a~2 --filter value.a~3"), [])

    def test_resets_and_lists(self):
        self.do("topic create u --partitions 2")
        for target, count in ("t", 3), ("u --partition 0", 20), ("u --partition 1", 10):
            self.do(f"produce {target} --size 100 --count {count}")
        for topic in "t", "u":
            self.do(f"group reset a --topic {topic} --to end")

        self.do("group reset b --to-group a")
        self.do("group reset c --to-group a --topic u --partition 1")
        self.assertEqual(self.do("group reset b --to beginning --dry-run").out.count("would continue"), 3)
        self.assertEqual(self.committed("b"), {"t-0": 3, "u-0": 20, "u-1": 10})
        self.assertEqual(self.committed("c"), {"u-1": 10})

        self.do("group reset b --to -1h")
        self.assertEqual([(g["group"], g["lag"]) for g in self.groups("--sort lag")], [("b", 33), ("a", 0), ("c", 0)])
        self.assertRegex(self.do("group list b").out, r"LAG_S\nb +empty +0 +consumer +33 +\d+\.\d\n$")
        incomplete = [g.get("incomplete") for g in self.groups()]
        self.assertEqual(incomplete, [None, None, "1 of 2 partitions without an offset"])
        self.assertEqual(self.do("topic list ? --sort bytes --quiet").out, "u\nt\n")
        sizes = [row["bytes"] for row in self.do("topic describe u --json").json["partitions"]]
        self.assertEqual([row["bytes"] for row in self.do("topic list x u* --json").json["topics"]], [sum(sizes)])

        for wrong in "none --to end", "a --to-group none", "a --to-group c --topic t":
            self.error(self.do(f"group reset {wrong}", status=1), "NOT_FOUND")
        for wrong in "--to 1", "--to end --partition 0", "--to end --to-group b", "--to-group b --to-group c":
            self.do(f"group reset a {wrong}", status=2)

    def test_a_trace_id_finds_a_produce_request(self):
        self.do("produce t", data=b"not traced\n")
        self.do("produce t --trace-id good", data=b"x\n")
        line = self.server.wait_log("traced_produce")
        self.assertEqual((line["trace_id"], line["topic"], line["offset"]), ("good", "t", 1))

        self.do("topic create keyed --config cleanup.policy=compact")
        for topic in "keyed", "missing":
            refused = self.do(f"produce {topic} --trace-id {topic}", data=b"x\n", status=1)
            self.error(refused, self.server.wait_log("traced_refusal", trace_id=topic)["code"])

        self.do("produce t --trace-id flood --size 1000 --batch-bytes 1024 --count 1000")
        self.assertGreater(self.server.metric("streamit_log_lines_suppressed_total"), 0)


class ThreeNodes(CliTaskCase):
    def follow(self, name, options):
        """Start `consume`. Its output goes to the files NAME and NAME.err."""
        with open(self.path(name), "wb") as out, open(self.path(f"{name}.err"), "wb") as err:
            command = [harness.CLI, "--server", self.server.server, "consume", "t", *options.split()]
            process = harness.spawn(command, stdin=subprocess.DEVNULL, stdout=out, stderr=err)
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        return process

    def await_text(self, name, text):
        harness.until(f"{name} has {text}", lambda: text.encode() in harness.read(self.path(name)))

    def test_a_forwarded_request_and_a_dead_node(self):
        nodes = self.cluster()
        nodes.start().wait_formed()
        nodes.wait_voters()
        self.server = nodes.servers
        self.do("topic create t --partitions 3 --replication 1")
        self.do("topic create safe --replication 3")
        for p in range(3):
            self.do(f"produce t --partition {p}", data=f"old{p}\n".encode())
        self.do("produce safe", data=b"x\n")
        for topic in "safe", "t":
            self.do(f"group reset g --topic {topic} --to beginning")
        for topic in "safe", "__consumer_offsets":
            nodes.wait_in_sync(topic)

        self.server, victim = nodes.leader("t", 0), nodes.leader("t", 2)
        client = grpc_client.Client(self.server)
        self.addCleanup(client.close)
        for p, leader in (0, self.server), (2, victim):
            request = pb.ProduceRequest(partitions=[{"topic": "t", "partition": p, "records": [{"value": b"x"}]}])
            client.api.Produce(request, timeout=harness.WAIT_S, metadata=[("x-trace-id", "routed")])
            leader.wait_log("traced_produce", trace_id="routed", partition=p, offset=1)

        victim.kill()
        harness.until(
            "the lag of the other partitions is shown",
            lambda: [(g["lag"], g.get("incomplete")) for g in self.groups()] == [(4, "1 of 4 partitions unavailable")],
        )
        self.assertRegex(self.do("topic list t").out, r"\nt +3 +1 +[1-9].* 1 of 3 partitions unavailable")

        impatient = f"--timeout-ms {harness.EXPIRY_MS}"
        self.do(f"group reset g --to end {impatient}", status=1)
        self.assertEqual(set(self.committed("g").values()), {0})

        partial = self.do(f"consume t --until end {impatient}", status=1)
        self.assertIn("t-2 has no leader", self.error(partial, "UNAVAILABLE"))
        self.assertEqual(sorted(partial.out.split()), ["old0", "old1", "x"])

        whole, new = self.follow("whole", "--until 1 --parallel 3"), self.follow("new", "--count 1")
        self.await_text("whole", "old0")
        self.await_text("new.err", "t-2 has no leader")
        victim.start()
        self.do("produce t --partition 2", data=b"new\n")
        self.assertEqual((whole.wait(harness.WAIT_S), new.wait(harness.WAIT_S)), (0, 0))
        self.assertEqual(sorted(harness.read(self.path("whole")).split()), [b"old0", b"old1", b"old2"])
        self.assertEqual(harness.read(self.path("new")), b"new\n")


if __name__ == "__main__":
    harness.main()
