#!/usr/bin/env tests/python
"""`consume --exec`: a group commits exactly what its command has taken."""

import os
import signal

import harness
import schema_registry
from decode_examples import avro

# A command that stores each batch in a file of its own. Their names sort in the order of their creation.
STORE = "cat > batch.$(printf %05d $(ls batch.* 2> /dev/null | wc -l))"
# One that says that it has started, and waits for the test before it reads.
GATE = "echo $$ >> started; until [ -e go ]; do sleep 0.02; done; "


def lines(numbers, width=0):
    return "".join(f"{number:0{width}}\n" for number in numbers).encode()


def is_running(pid):
    try:
        return harness.read(f"/proc/{pid}/stat").rpartition(b") ")[2][:1] != b"Z"
    except OSError:
        return False


class ExecCase(harness.TestCase):
    sets = []

    def setUp(self):
        super().setUp()
        self.server = self.node(sets=self.sets).start()
        self.cli(self.server, "topic", "create", "t", "--partitions", 2)
        self.addCleanup(self.end_commands)

    def end_commands(self):
        for pid in filter(is_running, self.numbers("started")):
            os.killpg(pid, signal.SIGKILL)

    def produce(self, data, partition=0):
        """One poll returns up to 1,024 such records, so no timer cuts their batches."""
        self.cli(self.server, "produce", "t", "--partition", partition, "--linger-ms", 60000, data=data)

    def words(self, command, group="g"):
        return ["consume", "t", "--group", group, "--from", "beginning", "--exec", f"cd {self.folder}; {command}"]

    def consume(self, command, *args, group="g", **options):
        return self.cli(self.server, *self.words(command, group), "--until-end", *args, **options)

    def start(self, command, *args, **options):
        """A member that reads on, in a process group of its own."""
        with open(self.path("stderr"), "ab") as err:
            words = [harness.CLI, "--server", self.server.server, *self.words(command), *args]
            member = harness.spawn(words, **{"stderr": err, "start_new_session": True, **options})
        self.addCleanup(member.wait)
        self.addCleanup(member.kill)
        return member

    def start_gated(self, command, *args):
        member = self.start(GATE + command, *args)
        harness.until("the command has started", lambda: self.numbers("started"))
        return member

    def open_gate(self):
        os.mknod(self.path("go"))

    def describe(self, group="g"):
        return self.cli(self.server, "group", "describe", group, "--json").json

    def committed(self, group="g"):
        return [row["committed"] or 0 for row in self.describe(group)["partitions"]]

    def numbers(self, name="out"):
        return list(map(int, harness.read(self.path(name)).split())) if os.path.exists(self.path(name)) else []

    def batches(self):
        return [harness.read(self.path(name)) for name in sorted(os.listdir(self.folder)) if name.startswith("batch.")]


class Batches(ExecCase):
    def test_batches_have_whole_records_and_keep_their_limits(self):
        data = lines(range(300), width=99)
        self.produce(data + b"x" * 20000 + b"\nlast\n")

        result = self.consume(STORE, "--batch-bytes", 10000)
        self.assertEqual(b"".join(self.batches()), data + b"x" * 20000 + b"\nlast\n")
        self.assertEqual([len(batch) for batch in self.batches()], [10000, 10000, 10000, 20001, 5])
        self.assertEqual((result.out, result.summary()["records"], self.committed()), ("", 302, [302, 0]))

        self.consume("exit 1")  # without records, it does not run

    def test_a_batch_can_be_larger_than_a_pipe(self):
        data = lines(range(5000), width=999)
        self.produce(data)
        self.consume("cat >> out", "--batch-bytes", "3M")
        self.assertEqual(harness.read(self.path("out")), data)

        self.consume("wc -c >> sizes", group="default")
        self.assertEqual(sum(self.numbers("sizes")), len(data))
        self.assertLessEqual(max(self.numbers("sizes")), 1 << 20)

    def test_one_record_for_each_command(self):
        self.produce(b"a\n\nb c\n")
        self.consume(STORE, "--batch-records", 1, "--delimiter", "")
        self.assertEqual(self.batches(), [b"a", b"", b"b c"])

    def test_filter_format_and_count(self):
        self.produce(b"".join(b'{"n":%d}\n' % n for n in range(100)))
        options = "--filter", "n >= 40 and n < 60", "--format", "%o", "--batch-records", 7

        self.assertEqual(self.consume(STORE, *options, "--count", 10).summary()["records"], 10)
        self.assertEqual(self.batches(), [lines(range(40, 47)), lines(range(47, 50))])
        self.assertEqual(self.committed(), [50, 0])

        self.consume(STORE, *options)
        self.assertEqual(b"".join(self.batches()), lines(range(40, 60)))
        self.assertEqual(self.committed(), [100, 0])

    def test_the_group_stays_at_a_record_that_the_filter_cannot_read(self):
        self.produce(b'{"n":1}\n{"n":2,"x":NaN}\n{"n":3}\n')
        options = "--filter", "n > 0", "--format", "%o"
        result = self.consume("cat >> out", *options, status=1)
        self.assertIn("the group stays at offset 1 of t-0", result.err)
        self.assertEqual((self.numbers(), self.committed()), ([0], [1, 0]))

        self.cli(self.server, *result.err.partition("`streamit ")[2].partition("`")[0].split())
        self.consume("cat >> out", *options)
        self.assertEqual(self.numbers(), [0, 2])

        result = self.cli(self.server, "consume", "t", "--group", "h", "--from", "beginning", "-e", *options, status=1)
        self.assertEqual((result.out, self.committed("h")), ("0\n", [1, 0]))

        # Without a group, it is left out with a warning.
        result = self.cli(self.server, "consume", "t", "-e", *options)
        self.assertEqual(result.out.split(), ["0", "2"])
        self.assertIn("warning: --filter cannot read the value at offset 1 of t-0", result.err)

    def test_no_false_warning_after_the_topic_is_created_again(self):
        words = "consume", "t", "-g", "g", "-e", "--exec", "cat"
        self.produce(b"1\n")
        self.assertIn("at the end", self.cli(self.server, *words).err)

        self.cli(self.server, "topic", "delete", "t", "--yes")
        self.cli(self.server, "topic", "create", "t", "--partitions", 2)
        self.produce(b"2\n")
        result = self.cli(self.server, *words)
        self.assertEqual((result.out, "at the end" in result.err), ("2\n", False))

    def test_until_and_json(self):
        self.produce(lines(range(10)))
        result = self.consume("cat", "--until", 4, "--batch-records", 3, "--json")
        *records, summary = result.json_lines
        self.assertEqual([record["value"] for record in records], list("0123"))
        self.assertEqual((summary["records"], self.committed()), (4, [4, 0]))

    def test_members_run_their_commands_side_by_side(self):
        member = self.start(GATE + "cat >> out", "--parallel", 2, "--count", 20)
        harness.until(
            "each member has a partition",
            lambda: (state := self.cli(self.server, "group", "describe", "g", "--json", status=None)).status == 0
            and state.json["state"] == "stable"
            and [len(each["partitions"]) for each in state.json["members"]] == [1, 1],
        )
        for partition in 0, 1:
            self.produce(lines(range(partition, 20, 2)), partition=partition)
        harness.until("two commands run", lambda: len(self.numbers("started")) == 2)

        self.open_gate()
        self.assertEqual(member.wait(harness.WAIT_S), 0)
        self.assertEqual((sorted(self.numbers()), self.committed()), (list(range(20)), [10, 10]))

    def test_records_stay_data_also_on_a_terminal(self):
        data = b"$(touch hacked)\n`touch hacked`; touch hacked\n'\"\x1b[2J\0\xff\n"
        self.produce(data)
        leader, follower = harness.terminal()
        self.addCleanup(os.close, leader)
        self.addCleanup(os.close, follower)

        member = self.start('cat >> out; { echo "$@"; env; } >> context', "--until-end", stdout=follower)
        self.assertEqual(member.wait(harness.WAIT_S), 0)
        self.assertEqual(harness.read(self.path("out")), data)
        self.assertNotIn(b"hacked", harness.read(self.path("context")))
        self.assertFalse(os.path.exists(self.path("hacked")))

    def test_the_command_inherits_no_connection_and_no_ignored_sigpipe(self):
        self.produce(b"a\n")
        result = self.consume("cat /dev/stdin; ls -l /proc/$$/fd; (yes; echo status $? >&2) | true")
        self.assertNotIn("socket:", result.out)
        self.assertIn(f"status {128 + signal.SIGPIPE}\n", result.err)

    def test_options_without_an_effect_are_refused(self):
        for words, reason in (
            (["--exec", "cat"], "--exec needs --group"),
            (["--group", "g", "--exec", "cat", "--quiet"], "--quiet does not go with --exec"),
            (["--group", "g", "--exec", ""], "exactly one command"),
            (["--group", "g", "--exec", "cat", "--exec", "wc"], "exactly one command"),
            (["--group", "g", "--exec", "cat", "--batch-records", 0], "--batch-records"),
            (["--group", "g", "--exec", "cat", "--batch-bytes", "2G"], "--batch-bytes"),
            (["--group", "g", "--batch-bytes", "1k"], "need --exec"),
            (["--group", "g", "--batch-records", 1], "need --exec"),
            (["--group", "g", "--exec-timeout", "1s"], "need --exec"),
        ):
            self.assertIn(reason, self.cli(self.server, "consume", "t", *words, status=2).err)


class Failures(ExecCase):
    def test_a_command_that_has_not_taken_its_batch_commits_nothing(self):
        self.produce(lines([0], width=1500000))
        for command, pattern, reason in (
            ("cat > /dev/null; exit 3", "%v", "exited with status 3"),
            ("cat > /dev/null; kill -KILL $$", "%o", "killed by signal 9"),
            ("./missing", "%o", "status 127 (not found)"),
            ("/", "%o", "status 126 (not executable)"),
            ("true", "%o", "has not read all of its input"),
            ("read line", r"%o\n%o", "has not read all of its input"),
            ("head -c 1100000 > /dev/null", "%v", "has not read all of its input"),
            ("exit 3", "%v", "exited with status 3"),
        ):
            with self.subTest(command):
                result = self.consume(command, "--format", pattern, status=1)
                self.assertIn(reason, self.error(result, "IO"))
                self.assertIn("from offset 0 of t-0", result.err)
                self.assertEqual((result.summary()["records"], self.committed()), (0, [0, 0]))

    def test_an_ignored_sigchld_hides_no_status(self):
        self.produce(b"a\n")
        ignoring = ["env", "--ignore-signal=CHLD"]
        self.assertIn("status 3", self.consume("cat; exit 3", prefix=ignoring, status=1).err)
        self.consume("cat", prefix=ignoring)

    def test_the_group_continues_exactly_at_the_batch_that_failed(self):
        """Batches end in the middle of a poll, and span partitions."""
        for partition in 0, 1:
            self.produce(lines(range(partition, 100, 2)), partition=partition)

        for attempt in range(4):
            command = f"[ $(cat out 2> /dev/null | wc -l) -lt {21 * attempt + 15} ] && cat >> out"
            self.consume(command, "--batch-records", 7, status=1)
            self.assertEqual(sum(self.committed()), len(self.numbers()))

        self.consume("cat >> out")
        for partition in 0, 1:
            self.assertEqual([n for n in self.numbers() if n % 2 == partition], list(range(partition, 100, 2)))

    def test_a_command_that_hangs_is_killed_with_its_children(self):
        self.produce(b"a\n")
        command = "(trap '' TERM; exec sleep 600) > /dev/null 2>&1 & echo $! > child; cat; wait"
        result = self.consume(command, "--exec-timeout", f"{harness.EXPIRY_MS}ms", status=1)
        self.assertIn("--exec-timeout", self.error(result, "TIMED_OUT"))
        self.assertEqual(self.committed(), [0, 0])
        harness.until("the child has ended", lambda: not is_running(*self.numbers("child")))

    def test_a_record_waits_for_its_registry(self):
        registry = self.enterContext(schema_registry.Registry())
        framed = schema_registry.framed(registry.register("t-value", avro("long")), b"\x54")
        self.produce(b"1\n" + framed + b"\n3\n")

        registry.outage = 503
        result = self.consume("cat >> out", "--schema-registry", registry.url, status=1)
        self.assertIn("the group stays at offset 1 of t-0", result.err)
        self.assertEqual((self.numbers(), self.committed()), ([1], [1, 0]))

        registry.outage = None
        self.consume("cat >> out", "--schema-registry", registry.url)
        self.assertEqual(self.numbers(), [1, 42, 3])


class Signals(ExecCase):
    def test_the_first_signal_waits_for_the_command_and_starts_no_other(self):
        self.produce(lines(range(10)))
        for count, how in (3, signal.SIGINT), (6, signal.SIGTERM):
            member = self.start_gated("cat >> out", "--batch-records", 3)
            os.killpg(member.pid, how)  # as a terminal does
            self.open_gate()
            self.assertEqual(member.wait(harness.WAIT_S), 130)
            self.assertEqual((self.numbers(), self.committed()), (list(range(count)), [count, 0]))
            os.remove(self.path("go"))
            os.remove(self.path("started"))

    def test_the_second_signal_ends_the_command(self):
        self.produce(lines(range(10)))
        member = self.start_gated("cat >> out")
        harness.until("it ends", lambda: member.terminate() or member.poll() is not None)
        harness.until("the command has ended", lambda: not is_running(*self.numbers("started")))
        self.assertEqual((member.returncode, self.committed()), (130, [0, 0]))

    def test_a_command_gets_no_half_record_when_consume_is_killed(self):
        self.produce(lines(range(2), width=1500000))
        member = self.start_gated("wc -c > out", "--batch-records", 1)
        os.killpg(member.pid, signal.SIGKILL)
        member.wait()

        self.open_gate()
        self.assertEqual(harness.until("the command has read its input", self.numbers), [1500001])
        self.assertEqual(self.committed(), [0, 0])


class Rebalances(ExecCase):
    sets = [f"broker.group_session_timeout_max_ms={harness.EXPIRY_MS}"]

    def wait_members(self, count):
        harness.until(f"the group has {count} members", lambda: len(self.describe()["members"]) == count)

    def test_a_slow_command_keeps_its_partitions_and_then_hands_them_over(self):
        for partition in 0, 1:
            self.produce(lines(range(partition, 40, 2)), partition=partition)
        self.start_gated("cat >> out", "--batch-records", 3)

        # The end of another member's session shows that the command has run for longer.
        doomed = self.start("cat >> out")
        self.wait_members(2)
        doomed.kill()
        self.wait_members(1)

        self.start("tee -a other >> out")
        self.wait_members(2)
        self.open_gate()
        harness.until("all is committed", lambda: self.committed() == [20, 20])
        self.assertTrue(self.numbers("other"), "the rebalance has waited for only one batch")
        for partition in 0, 1:
            self.assertEqual([n for n in self.numbers() if n % 2 == partition], list(range(partition, 40, 2)))

    def test_a_member_that_was_removed_loses_nothing(self):
        self.produce(lines(range(10)))
        member = self.start_gated("cat >> out", "--batch-records", 4)
        member.send_signal(signal.SIGSTOP)
        self.wait_members(0)

        member.send_signal(signal.SIGCONT)
        self.open_gate()
        harness.until("all is committed", lambda: self.committed() == [10, 0])
        self.assertEqual(list(dict.fromkeys(self.numbers())), list(range(10)))
        self.assertIsNone(member.poll())


if __name__ == "__main__":
    harness.main()
