"""Producers and readers of one topic of a cluster, through libstreamit, with a history of all that they did.

    load = Load(cluster, "t", partitions=3).start()
    ...                                    whatever happens to the cluster
    wrong = load.finish()                  stops, reads everything again, and checks the history
"""

import bisect
import sys
import threading
import time

import grpc_client
import harness
from client_driver import Driver
from cluster import ClusterCase
from history import History

ENDLESS = 1000000000  # records


class Load:
    def __init__(self, cluster, topic, partitions, producers=2, rate=2000, size=200, min_insync=2, credentials=None):
        self.credentials = credentials or {}  # options of the clients
        self.cluster, self.topic, self.partitions = cluster, topic, partitions
        self.rate, self.size = rate / producers, size
        self.min_insync = min_insync
        self.history = History()
        self.stopping = threading.Event()
        self.errors = []  # of the threads here
        self.stalls = []  # (begin, end) of times when this program did not run
        self.producers = {name: self._producer() for name in "abcdefgh"[:producers]}
        self.values = {name: [] for name in self.producers}  # in the order of the sends
        self.reader = self.reader_of(topic)
        self.follow()
        self.threads = [threading.Thread(target=self._guard, args=(self._produce, name)) for name in self.producers]
        self.threads += [threading.Thread(target=self._guard, args=(run,)) for run in (self._watch, self._watch_self)]

    def _producer(self):
        driver = Driver(self.cluster.servers, **self.credentials)
        driver.ok("producer", acks=0, delivery_timeout_ms=harness.WAIT_S * 1000)
        driver.ok("topic", self.topic)
        return driver

    def reader_of(self, topic):
        """A reader of committed records, for a topic with as many partitions as that of the load."""
        driver = Driver(self.cluster.servers, **self.credentials)
        driver.ok("consumer", timeout_ms=harness.WAIT_S * 1000)
        for partition in range(self.partitions):
            driver.ok("assign", topic, partition, -2)
        return driver

    def follow(self):
        """Let the reader read on. It stops at an error, which is then its answer."""
        self.reader.start("drain", harness.WAIT_S * 1000, ENDLESS)

    def start(self):
        for thread in self.threads:
            thread.start()
        return self

    def _guard(self, run, *args):
        try:
            run(*args)
        except Exception as error:  # pylint: disable=broad-except
            self.errors.append(f"{run.__name__}{args}: {error!r}")

    def _produce(self, name):
        burst, due = 0, time.monotonic()
        count = max(1, int(self.rate * 0.02))
        while not self.stopping.is_set():
            partition = burst % self.partitions
            prefix = f"{name}{partition}.{burst}:"
            self.values[name] += [(partition, f"{prefix}{i}") for i in range(count)]
            self.producers[name].ok("send", count, partition, prefix, self.size)
            burst, due = burst + 1, due + count / self.rate
            self.stopping.wait(max(0, due - time.monotonic()))

    def _watch(self):
        """Ask every node for the high watermarks, again and again."""
        clients = {node.id: grpc_client.Client(node) for node in self.cluster.nodes.values()}
        request = grpc_client.pb.ListOffsetsRequest()
        for partition in range(self.partitions):
            request.partitions.add(topic=self.topic, partition=partition, timestamp_ms=-1)
        describe = grpc_client.pb.DescribeTopicRequest(name=self.topic)
        while not self.stopping.wait(0.02 if harness.FULL else 0.1):
            for client in clients.values():
                asked = time.monotonic()
                try:
                    rows = client.api.ListOffsets(request, timeout=0.5).partitions
                    answered = time.monotonic()
                    described = client.api.DescribeTopic(describe, timeout=0.5).topic.partitions
                except grpc_client.grpc.RpcError:
                    continue
                for row in rows:
                    if not row.HasField("error"):
                        self.history.marks[row.partition].append((asked, answered, row.leader_epoch, row.offset))
                self.history.described |= {(row.partition, row.leader_epoch) for row in described}
                self.history.few |= {
                    (row.partition, row.leader_epoch) for row in described if len(row.isr) < self.min_insync
                }
        for client in clients.values():
            client.close()

    def _watch_self(self):
        last = time.monotonic()
        while not self.stopping.wait(0.1):
            now = time.monotonic()
            if now - last > 1:
                self.stalls.append((last, now))
            last = now

    def acked(self, since=0):
        """(time, partition) of every record that was acknowledged after `since`, in the order of time."""
        rows = []
        for driver in self.producers.values():
            first = bisect.bisect(driver.times, since)
            rows += [
                (at, int(line[2]))
                for at, line in zip(driver.times[first:], driver.lines[first:])
                if line[0] == "report" and line[4] == "OK"
            ]
        return sorted(rows)

    def wait_acked(self, count=300):
        """Wait until each partition has acknowledged this many more records."""
        since = time.monotonic()

        def fewest():
            partitions = [partition for _, partition in self.acked(since)]
            return min(partitions.count(partition) for partition in range(self.partitions))

        harness.until(lambda: f"{count} more records are acknowledged; {self.errors}", lambda: fewest() >= count)

    def wait_progress(self):
        """Wait until a new record of each producer in each partition is acknowledged, and the reader has it.

        Call this while the load runs: the flush of `finish` would wake a partition that a producer has forgotten."""
        sent = {name: len(values) for name, values in self.values.items()}
        everything = {(name, partition) for name in self.producers for partition in range(self.partitions)}

        def stalled():
            read = {int(partition): int(offset) for _, partition, offset, _ in list(self.reader.of("record"))}
            moving = set()
            for name, driver in self.producers.items():
                for sequence, (code, _, offset, *_) in driver.reports().items():
                    partition = self.values[name][sequence][0]
                    if sequence >= sent[name] and code == "OK" and offset <= read.get(partition, -1):
                        moving.add((name, partition))
            return sorted(everything - moving)

        harness.until(
            lambda: f"new records of {stalled()} (producer, partition) are acknowledged and read; {self.errors}",
            lambda: not stalled(),
        )

    def longest_gap(self, since, partition=None):
        """Seconds without an acknowledgement after `since`, at the longest, and up to now. Times when nobody looked do
        not count."""
        times = [at for at, p in self.acked(since) if partition is None or p == partition]
        return max(
            b - a - sum(max(0, min(b, end) - max(a, begin)) for begin, end in self.stalls)
            for a, b in zip([since, *times], [*times, time.monotonic()])
        )

    def finish(self):
        """Send no more, read everything again, and check the history. The cluster must be able to serve.
        @return what is wrong, as sentences"""
        self.stopping.set()
        for thread in self.threads:
            thread.join(harness.WAIT_S)
        for name, driver in self.producers.items():
            driver.ok("flush", harness.WAIT_S * 1000)
            reports = driver.reports()
            for sequence, (partition, value) in enumerate(self.values[name]):
                self.history.send(name, partition, value)
                if sequence in reports:
                    self.history.report(value, *reports[sequence][:3])
                else:
                    self.errors.append(f"no report of {value}")
            driver.end()
        count = harness.until("all stored records are committed", self._committed)
        again = self.reader_of(self.topic)
        again.ok("drain", harness.WAIT_S * 1000, count)
        final = self._records(again)
        self.reader.wait(lambda reader: len(reader.of("record")) >= count, "the reader has everything")
        for partition, records in self._records(self.reader).items():
            self.history.read["reader", partition] = records
        return self.errors + self.history.check(final)

    def _committed(self):
        """The number of records in the topic; 0 while a leader is missing or has records above its high watermark."""
        rows = self.cluster.partitions(self.topic)
        return (
            sum(row["log_end"] for row in rows)
            if all(0 <= row["high_watermark"] == row["log_end"] for row in rows)
            else 0
        )

    def _records(self, driver):
        """partition -> [(offset, value)] of what a reader got."""
        driver.kill()
        records = {partition: [] for partition in range(self.partitions)}
        for _, partition, offset, value in driver.of("record"):
            records[int(partition)].append((int(offset), value))
        return records

    def close(self):
        self.stopping.set()
        for driver in [*self.producers.values(), self.reader]:
            driver.kill()


class LoadCase(ClusterCase):
    load_class = Load

    def loaded(self, *config, **kwargs):
        """A cluster under load."""
        cluster = self.cluster(**kwargs).start()
        return cluster, self.load(cluster, *config)

    def load(self, cluster, *config, **options):
        """Load on a new topic of three partitions and three replicas."""
        cluster.wait_formed()
        self.assertIsNotNone(
            cluster.ask("topic", "create", "--name", "t", "--partitions", 3, "--replication", 3, *config)
        )
        cluster.wait_in_sync("t")
        load = self.load_class(cluster, "t", 3, **options).start()
        self.addCleanup(load.close)
        load.wait_acked()
        return load

    def settle(self, cluster, load):
        """Everybody is back: the history is sound, and the replicas are equal."""
        cluster.wait_in_sync("t")
        self.assertEqual(load.finish(), [])
        for node in cluster.running:
            self.assertEqual(node.stop(), 0)
        self.assertEqual(cluster.different_replicas("t", 3), [])

    def lose(self, cluster, load, node):
        """Kill a node, go on without it, and start it again. Others notice that the process has ended; they do not wait
        for a session."""
        since = time.monotonic()
        node.kill()
        harness.until(
            "others take over at once",
            lambda: any(
                line["event"] == "node_fenced" and line["node_id"] == node.id and "has ended" in line["message"]
                for other in cluster.running
                for line in other.logs()
            ),
        )
        load.wait_acked()
        gap = load.longest_gap(since)
        print(f"longest time without an acknowledgement: {gap * 1000:.0f} ms", file=sys.stderr)
        if harness.FULL:
            self.assertLess(gap, 10)
        node.start()
        self.settle(cluster, load)
