#!/usr/bin/env tests/python
"""`streamit consume`: a group commits only what was delivered, and --last counts records."""

import array
import fcntl
import os
import socket
import subprocess
import termios

import harness


def lines(numbers):
    return "".join(f"{number}\n" for number in numbers).encode()


def unread(fd):
    count = array.array("i", [0])
    fcntl.ioctl(fd, termios.FIONREAD, count)
    return count[0]


class DeliveryCase(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node().start()
        self.cli(self.server, "topic", "create", "t")

    def produce(self, data, *args, **options):
        self.cli(self.server, "produce", "t", *args, data=data, **options)

    def consume(self, *args, **options):
        return self.cli(self.server, "consume", "t", "--until-end", *args, **options)

    def committed(self, group):
        return self.cli(self.server, "group", "describe", group, "--json").json["partitions"][0]["committed"] or 0


class Pipes(DeliveryCase):
    def start(self, group, ends, size):
        """Start a member, and wait until it has written `size` bytes. Returns it, and the end to read."""
        reading, writing = ends
        words = [harness.CLI, "--server", self.server.server, "consume", "t", "-g", group, "--from", "beginning"]
        member = harness.spawn([*words, "--count", "100"], stdout=writing, stderr=subprocess.PIPE)
        self.addCleanup(member.kill)
        os.close(writing)
        harness.until("all is written", lambda: unread(reading) == size)
        return member, reading

    def test_only_what_was_read_is_committed(self):
        data = lines(range(100))
        self.produce(data)

        for kind, make in ("pipe", os.pipe), ("socket", lambda: [end.detach() for end in socket.socketpair()]):
            for size, committed in (len(data) - 1, 0), (len(data), 100):
                with self.subTest(kind=kind, size=size):
                    member, reading = self.start(f"{kind}{size}", make(), len(data))
                    self.assertEqual(os.read(reading, size), data[:size])
                    os.close(reading)

                    err = member.communicate(timeout=harness.WAIT_S)[1]
                    self.assertEqual((member.returncode, self.committed(f"{kind}{size}")), (0, committed), err)
                    self.assertEqual(b"gets the last records again" in err, committed == 0)

    def test_an_interrupt_ends_the_wait_without_a_commit(self):
        self.produce(lines(range(100)))
        member, reading = self.start("g", os.pipe(), len(lines(range(100))))
        self.addCleanup(os.close, reading)

        member.terminate()
        member.communicate(timeout=harness.WAIT_S)
        self.assertEqual((member.returncode, self.committed("g")), (130, 0))


class Commands(DeliveryCase):
    def test_a_record_never_looks_like_several(self):
        for value in b'{\n  "a": "x y"\n}\n', b"two\nlines", b"last":
            self.produce(value, "--whole-file")

        def run(group, *args, **options):
            return self.consume("-g", group, "--from", "beginning", "--exec", "cat", *args, **options)

        result = run("g", status=1)
        self.assertEqual((result.out, self.committed("g")), ('{"a":"x y"}\n', 1))
        self.assertIn("the group stays at offset 1 of t-0: the record contains a newline", result.err)
        self.assertEqual(run("g", "--delimiter", r"\0").out, "two\nlines\0last\0")
        self.assertEqual(run("h", "--batch-records", 1).out, '{\n  "a": "x y"\n}\n\ntwo\nlines\nlast\n')


class Last(DeliveryCase):
    def test_markers_and_aborted_records_do_not_count(self):
        for number in range(4):
            self.produce(lines([number]), "--transactional-id", "bank")

        # The last line has no key, so the transaction is aborted.
        aborted = b"".join(b"k:x%d\n" % number for number in range(300)) + b"end\n"
        self.produce(aborted, "--transactional-id", "bank", "--key-separator", ":", "--rate", 3000, status=1)

        for count, expected in (0, ""), (1, "3"), (3, "123"), (4, "0123"), (5, "0123"):
            self.assertEqual(self.consume("--last", count, "--delimiter", "").out, expected)
        self.assertEqual(self.consume("--last", 2, "--until", 5).out.split(), ["1", "2"])
        self.assertRegex(self.consume("--last", 1, "--isolation", "uncommitted").out, r"\Ax\d+\n\Z")
        self.assertEqual(self.cli(self.server, "consume", "t", "--last", 2, "--count", 2).out.split(), ["2", "3"])


if __name__ == "__main__":
    harness.main()
