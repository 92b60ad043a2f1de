#!/usr/bin/env tests/python
"""`streamit copy` copies each record once and in order, while it and each of three nodes are killed in turn."""

import signal
import subprocess

import harness
from cluster import ClusterCase

RECORDS = 1_000_000 if harness.FULL else 20_000
PARTITIONS = 4
VICTIMS = ["copy", 1, "copy", 2, "copy", 3, "copy", "copy"]
COPY = ["copy", "--topic", "from", "--to-topic", "to", "--group", "g", "--keep-partitions"]
NAMED = ["--transactional-id", "first"]


class Copy(ClusterCase):
    def start(self, *args):
        with open(self.path("clients.log"), "ab") as log:
            command = [
                harness.CLI,
                "--server",
                self.brokers.servers,
                "--timeout-ms",
                str(harness.WAIT_S * 1000),
                *map(str, args),
            ]
            return harness.spawn(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def log(self):
        return harness.read(self.path("clients.log")).decode()

    def end(self, process, status, how=None):
        if how is not None:
            process.send_signal(how)
        self.assertEqual(process.wait(harness.WAIT_S), status, self.log())

    def feed(self, numbers):
        """Start to send these records, within about a second."""
        with open(self.path("input"), "w", encoding="ascii") as file:
            file.writelines(f"{i % 97}:{i}\n" for i in numbers)
        return self.start(
            "produce", "from", "--file", self.path("input"), "--key-separator", ":", "--rate", len(numbers)
        )

    def written(self):
        return sum(row["high_watermark"] for row in self.brokers.partitions("to"))

    def wait_written(self, count, copy):
        harness.until(
            lambda: f"records are being copied:\n{self.log()}",
            lambda: self.written() > count or copy.poll() is not None,
        )
        self.assertIsNone(copy.poll(), self.log())

    def read(self, topic, *args):
        """The values of each partition."""
        found = [[] for _ in range(PARTITIONS)]
        out = self.cli(
            self.brokers.servers, "consume", topic, "--from", "beginning", "--until-end", "--format", "%p %v", *args
        ).out
        for line in out.splitlines():
            partition, value = line.split()
            found[int(partition)].append(int(value))
        return found

    def test_exactly_once_through_kills(self):
        self.brokers = self.cluster().start()
        self.brokers.wait_voters()
        for topic in ("from", "to"):
            self.cli(self.brokers.servers, "topic", "create", topic, "--partitions", PARTITIONS, "--replication", 3)
        first, second = self.start(*COPY, *NAMED), None
        step = RECORDS // len(VICTIMS)
        for i, victim in enumerate(VICTIMS):
            before = self.written()
            producer = self.feed(range(i * step, (i + 1) * step))
            if i == 2:  # it takes partitions from the first, under load
                second = self.start(*COPY)
            self.wait_written(before + step // 4, first)
            if victim == "copy":
                self.end(first, -signal.SIGKILL, signal.SIGKILL)
                first = self.start(*COPY, *NAMED)
                self.end(producer, 0)
            else:
                self.brokers[victim].kill()
                self.end(producer, 0)
                self.brokers[victim].start()
                for topic in ("from", "to", "__consumer_offsets", "__transaction_state"):
                    self.brokers.wait_in_sync(topic)
        if harness.FULL:  # nobody has its id, so its transaction and its membership must time out
            self.end(second, -signal.SIGKILL, signal.SIGKILL)
        else:
            self.end(second, 130, signal.SIGTERM)
        self.end(first, -signal.SIGKILL, signal.SIGKILL)
        self.end(self.start(*COPY, *NAMED, "--until-end"), 0)
        harness.until("no transaction is left", lambda: self.brokers.ask("transaction", "list") == {"transactions": []})

        source, copies = self.read("from"), self.read("to")
        self.assertTrue(sorted(sum(source, [])) == list(range(RECORDS)), "the source is not complete")
        for partition, (sent, got) in enumerate(zip(source, copies)):
            wrong = next((i for i, pair in enumerate(zip(sent, got)) if pair[0] != pair[1]), None)
            self.assertEqual((len(got), wrong), (len(sent), None), f"partition {partition}")
        aborted = sum(map(len, self.read("to", "--isolation", "uncommitted"))) - RECORDS
        print(f"{RECORDS} records were copied once; {aborted} more were aborted")


if __name__ == "__main__":
    harness.main()
