#!/usr/bin/env tests/python
"""Who has read records that a node then loses sees every record that takes their offsets.

A power failure takes what was not synced. Here a node is killed, and the end of the log is cut off as such a failure
would.
"""

import os
import shutil
import subprocess
import threading

import client_driver
import grpc_client
import harness
import record_batch
from grpc_client import pb

KEPT, READ, END = 400, 500, 620  # offsets: what is kept, what was read before, the end afterwards
OLD = [b"old %d" % i for i in range(READ)]
NEW = [b"new %d" % i for i in range(KEPT, END)]


class Epochs(harness.TestCase):
    def setUp(self):
        super().setUp()
        self.server = self.node(sets=[harness.fixed_port()]).start()

    def produce(self, values, topic="t"):
        with grpc_client.Client(self.server) as client:
            for i in range(0, len(values), 20):
                row = client.produce(topic, 0, values[i : i + 20])
                self.assertFalse(row.HasField("error"), row)

    def epoch(self, topic="t"):
        described = self.cli(self.server, "topic", "describe", "--name", topic, options=["--json"]).json
        return described["partitions"][0]["leader_epoch"]

    def wait_epoch(self, epoch):
        """A node is ready before it has raised the epochs."""
        harness.until(f"leader epoch {epoch}", lambda: self.epoch() == epoch)

    def reader(self, *args):
        return harness.spawn(
            [
                harness.CLI,
                "--server",
                self.server.server,
                "consume",
                "--topic",
                "t",
                "--from",
                "beginning",
                *map(str, args),
            ],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )

    def ended(self, reader):
        """Its exit status, the lines that were not read yet, and standard error."""
        timer = threading.Timer(60, reader.kill)
        timer.start()
        with reader:
            out, err = reader.stdout.read(), reader.stderr.read()
        timer.cancel()
        return reader.returncode, out.splitlines(), err.decode()


class Loss(Epochs):
    """Records 400 to 499 were read, are lost, and others take their offsets."""

    def setUp(self):
        super().setUp()
        with grpc_client.Client(self.server) as client:
            client.create("t", config={"flush.policy": "onroll"})  # the journal would restore the records
        self.produce(OLD)

    def lose(self):
        self.server.kill()
        record_batch.cut_segment(self.server.segments("t", 0)[-1], KEPT)
        self.server.start()
        self.wait_epoch(1)

    def test_the_command_line(self):
        reader = self.reader("--count", READ + len(NEW))
        self.assertEqual([reader.stdout.readline() for _ in range(READ)], [value + b"\n" for value in OLD])
        self.lose()
        self.produce(NEW)
        status, lines, err = self.ended(reader)
        self.assertEqual(lines, NEW)
        self.assertEqual(status, 0, err)
        self.assertEqual(
            [line for line in err.splitlines() if "warning" in line],
            [
                "warning: t-0: the server has lost records 400 to 499 after they were read; new records with these "
                "offsets follow"
            ],
        )

    def test_fetch(self):
        self.lose()
        with grpc_client.Client(self.server) as client:
            for new in (False, True):
                if new:
                    self.produce(NEW)
                for decode in (False, True):
                    request = pb.FetchRequest(max_wait_ms=300000, decode=decode)
                    request.partitions.add(topic="t", offset=READ, last_epoch=0)
                    (row,) = client.api.Fetch.future(request).result(harness.WAIT_S).partitions  # without a wait
                    self.assertFalse(row.HasField("error"), row)
                    self.assertTrue(row.HasField("diverging_epoch"))
                    self.assertEqual((row.next_offset, row.diverging_epoch), (KEPT, 0))
                    self.assertEqual((row.batches, list(row.records)), (b"", []))
            row = client.fetch("t", 0, row.next_offset, last_epoch=row.diverging_epoch)
            self.assertFalse(row.HasField("diverging_epoch"))
            self.assertEqual(record_batch.decode_all(row.batches)[0].records[0].value, NEW[0])
            self.assertEqual(client.fetch("t", 0, END + 1).error.code, pb.OFFSET_OUT_OF_RANGE, "without last_epoch")

    def test_a_client_of_its_own(self):
        """One that knows no batches keeps the epoch of each row with its offset."""
        request = pb.FetchRequest(decode=True, max_bytes=2000)
        request.partitions.add(topic="t", offset=0)
        where, seen, lost = request.partitions[0], [], []
        for expected in (OLD, OLD + NEW[:30], OLD + NEW[:30] + NEW):
            with grpc_client.Client(self.server) as client:
                while len(seen) < len(expected):
                    row = client.api.Fetch(request, timeout=30).partitions[0]
                    self.assertFalse(row.HasField("error"), row)
                    lost += [(where.offset, row.next_offset)] if row.HasField("diverging_epoch") else []
                    seen += [record.value for record in row.records]
                    where.offset, where.last_epoch = row.next_offset, row.leader_epoch
            self.assertEqual(seen, expected)
            self.server.kill()
            record_batch.cut_segment(self.server.segments("t", 0)[-1], KEPT)
            self.server.start()
            self.produce(NEW[:30] if expected is OLD else NEW)
        self.assertEqual(lost, [(READ, KEPT), (KEPT + 30, KEPT)])

    def test_a_stream(self):
        """It goes on by itself, where it learns of the loss first or when records come."""
        self.lose()
        self.produce(NEW[:50])
        with grpc_client.Client(self.server) as client:
            request = pb.FetchRequest(max_wait_ms=20000, decode=True)
            request.partitions.add(topic="t", offset=READ, last_epoch=0)
            stream = client.api.FetchStream(request, timeout=60)
            first = next(stream).partitions[0]
            self.assertEqual((first.next_offset, first.diverging_epoch, len(first.records)), (KEPT, 0, 0))
            self.produce(NEW[50:])
            seen = []
            while len(seen) < len(NEW):
                for row in next(stream).partitions:
                    self.assertFalse(row.HasField("diverging_epoch"))
                    seen += [(record.offset, record.value) for record in row.records]
            stream.cancel()
        self.assertEqual(seen, list(enumerate(NEW, KEPT)))

    def test_a_stream_tells_the_epoch_when_asked(self):
        with grpc_client.Client(self.server) as client:
            request = pb.FetchRequest(max_wait_ms=300)
            request.partitions.add(topic="t", offset=READ, last_epoch=-1)
            stream = client.api.FetchStream(request, timeout=60)
            (row,) = next(stream).partitions
            self.assertEqual((row.leader_epoch, row.next_offset, row.high_watermark), (0, READ, READ))
            self.assertEqual(len(next(stream).partitions), 0, "once")
            stream.cancel()

    def test_the_library(self):
        driver = client_driver.Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("assign", "t", 0, 0)
        driver.ok("drain", 60000, READ)
        self.lose()
        self.produce(NEW)
        driver.ok("drain", 60000, len(NEW))
        self.assertEqual(driver.values(), [value.decode() for value in OLD + NEW])
        self.assertEqual(driver.of("lost"), [["t", "0", str(KEPT), str(READ)]])
        self.assertEqual(driver.of("epoch"), [["1"], ["2"]])

    def test_readers_that_wait_at_the_end(self):
        """They have read nothing yet, and miss nothing of what takes the place of what they passed over."""
        command = self.reader("--from", "end", "--count", len(NEW))
        driver = client_driver.Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("assign", "t", 0, READ)
        self.assertEqual(driver("poll", 1), "WOULD_BLOCK")
        self.server.wait_metric("streamit_fetch_parked", 2)
        self.lose()
        self.produce(NEW)
        driver.ok("drain", 60000, len(NEW))
        self.assertEqual(driver.values(), [value.decode() for value in NEW])
        self.assertEqual(driver.of("lost"), [], "it had read none of them")
        status, lines, err = self.ended(command)
        self.assertEqual((status, lines, "warning" in err), (0, NEW, False), err)

    def test_a_partition_that_is_paused(self):
        driver = client_driver.Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("assign", "t", 0, 0)
        driver.ok("drain", 60000, READ)
        driver.ok("pause", "t", 0)
        self.lose()
        self.produce(NEW)
        driver.ok("resume", "t", 0)
        driver.ok("drain", 60000, len(NEW))
        self.assertEqual(driver.values()[READ:], [value.decode() for value in NEW])
        self.assertEqual(driver.of("lost"), [["t", "0", str(KEPT), str(READ)]])

    def test_a_program_that_keeps_its_position(self):
        """It was not connected, and gives its offset with the epoch that came with the record before."""
        self.lose()
        self.produce(NEW)
        driver = client_driver.Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("assign", "t", 0, READ, 1)
        driver.ok("drain", 60000, len(NEW))
        self.assertEqual(driver.values(), [value.decode() for value in NEW])
        self.assertEqual(driver.of("lost"), [["t", "0", str(KEPT), str(READ)]])

    def test_again_and_again(self):
        """Each loss reaches below the one before; a reader that was away for all of them sees what is there now."""
        for number, end in enumerate((400, 300, 40), 1):
            self.server.kill()
            record_batch.cut_segment(self.server.segments("t", 0)[-1], end)
            self.server.start()
            self.wait_epoch(number)
            self.produce([b"%d: %d" % (number, i) for i in range(end, 600)])
        with grpc_client.Client(self.server) as client:
            for offset, epoch in ((500, 0), (600, 1), (600, 2)):
                row = client.fetch("t", 0, offset, last_epoch=epoch)
                self.assertEqual((row.next_offset, row.diverging_epoch), (40, 0), (offset, epoch))


class Restarts(Epochs):
    """Nothing is lost: nobody is told anything, and nobody misses or repeats a record."""

    def setUp(self):
        super().setUp()
        with grpc_client.Client(self.server) as client:
            client.create("t")

    def test_a_kill_without_a_loss(self):
        reader = self.reader("--count", 600)
        values = [b"%d" % i for i in range(600)]
        self.produce(values[:200])
        for part in (values[200:400], values[400:]):
            reader.stdout.readline()
            self.server.kill()
            self.server.start()
            self.produce(part)
        status, lines, err = self.ended(reader)
        self.assertEqual(lines, values[2:])
        self.assertEqual((status, "warning" in err), (0, False), err)
        self.assertEqual(self.epoch(), 2)

    def test_only_an_unclean_end_raises_the_epochs(self):
        self.produce([b"x"])
        for _ in range(2):
            self.server.restart()
            self.assertEqual(self.epoch(), 0)
        for number in (1, 2):
            self.server.kill()
            self.server.start()
            self.produce([b"y"])  # answered once the epochs are raised, which a start does not wait for
            self.assertEqual(self.epoch(), number)
        self.assertEqual(self.server.wait_log("epochs_raised")["topics"], 1)
        # A start that fails changes nothing.
        self.assertEqual(self.server.stop(), 0)
        taken = self.server.sets.pop()
        self.server.sets.append("plugins.transport_grpc.host=203.0.113.1")
        self.server.start(wait=False)
        self.assertNotEqual(self.server.process.wait(30), 0)
        self.server._ended()
        self.server.sets[-1] = taken
        self.server.start()
        self.assertEqual(self.epoch(), 2)

    def restore_older_metadata(self, kills, orderly):
        """The log has records of epoch `kills`, and the metadata is from epoch 0. Then records are lost."""
        metadata = os.path.join(self.server.data_dir, "metadata_local")
        self.assertEqual(self.server.stop(), 0)
        shutil.copytree(metadata, self.path("backup"))
        self.server.start()
        for part in range(kills):
            self.server.kill()
            self.server.start()
            self.produce(OLD[part * KEPT // kills : (part + 1) * KEPT // kills])
        (self.server.stop if orderly else self.server.kill)()
        shutil.rmtree(metadata)
        shutil.copytree(self.path("backup"), metadata)
        self.server.start()
        self.produce(OLD[KEPT:])
        self.assertEqual(self.epoch(), kills + 1)
        self.assertEqual(self.server.wait_log("epoch_outdated")["log_epoch"], kills)
        reader = self.reader("--count", READ + len(NEW))
        self.assertEqual([reader.stdout.readline().rstrip() for _ in OLD], OLD)
        self.server.kill()
        record_batch.cut_segment(self.server.segments("t", 0)[-1], KEPT)
        self.server.start()
        self.produce(NEW)
        self.assertEqual(self.ended(reader)[1], NEW)

    def test_older_metadata_does_not_lower_the_epoch(self):
        self.restore_older_metadata(kills=2, orderly=True)

    def test_older_metadata_does_not_repeat_an_epoch(self):
        self.restore_older_metadata(kills=1, orderly=False)

    def test_older_metadata_keeps_the_only_batch_of_an_epoch(self):
        metadata = os.path.join(self.server.data_dir, "metadata_local")
        self.assertEqual(self.server.stop(), 0)
        shutil.copytree(metadata, self.path("backup"))
        self.server.start()
        self.produce([b"a"])
        for value in (b"b", b"c"):
            self.server.restart()  # writes leader-epoch-checkpoint
            self.server.kill()
            self.server.start()
            self.produce([value])
        self.server.kill()
        shutil.rmtree(metadata)
        shutil.copytree(self.path("backup"), metadata)
        self.server.start()
        self.assertEqual(self.ended(self.reader("--until-end"))[1], [b"a", b"b", b"c"])


class Recreated(Epochs):
    """A topic was deleted, and another one has its name: its records are not the next ones."""

    def setUp(self):
        super().setUp()
        self.create()
        self.produce([b"old %d" % i for i in range(5)])

    def create(self):
        with grpc_client.Client(self.server) as client:
            client.create("t")

    def recreate(self):
        self.cli(self.server, "topic", "delete", "--name", "t")
        self.create()
        self.produce([b"new %d" % i for i in range(8)])

    def test_while_a_reader_is_connected(self):
        reader = self.reader()
        for _ in range(5):
            reader.stdout.readline()
        self.recreate()
        status, lines, err = self.ended(reader)
        self.assertEqual((status, lines), (1, []), err)
        self.assertIn("error: UNKNOWN_TOPIC: topic t ", err)

    def test_while_a_reader_is_not_connected(self):
        reader = self.reader()
        for _ in range(5):
            reader.stdout.readline()
        self.server.kill()
        port = self.server.sets.pop()
        self.server.start()  # where the reader does not look
        self.recreate()
        self.server.kill()
        self.server.sets.append(port)
        self.server.start()
        status, lines, err = self.ended(reader)
        self.assertEqual((status, lines), (1, []), err)
        self.assertIn("error: UNKNOWN_TOPIC: topic t was deleted and created again", err)

    def test_the_library_goes_on_when_it_is_told_to(self):
        driver = client_driver.Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("consumer")
        driver.ok("assign", "t", 0, 0)
        driver.ok("drain", 60000, 5)
        self.recreate()
        self.assertEqual(driver("poll", 60000), "UNKNOWN_TOPIC")
        self.assertEqual(driver("poll", 500), "WOULD_BLOCK", "it stays stopped")
        driver.ok("assign", "t", 0, 0)
        driver.ok("drain", 60000, 8)
        self.assertEqual(driver.values()[5:], [f"new {i}" for i in range(8)])

    def test_producers_go_on(self):
        driver = client_driver.Driver(self.server.server)
        self.addCleanup(driver.kill)
        driver.ok("producer")
        driver.ok("topic", "t")
        driver.ok("send", 1, 0, "a")
        driver.ok("flush", 60000)
        self.recreate()
        driver.ok("send", 1, 0, "b")
        driver.ok("flush", 60000)
        self.assertEqual(
            [report[0] for report in driver.reports().values()],
            ["OK", "UNKNOWN_TOPIC"],
            "it was meant for the old topic",
        )

        def stored():
            driver.ok("send", 1, 0, "c")
            driver.ok("flush", 60000)
            return driver.of("report")[-1][3] == "OK"

        harness.until("the new topic is used", stored)


if __name__ == "__main__":
    harness.main()
