"""The applications of the soak test, each on a thread of its own. An error that a library does not retry is a
violation, except that a transaction may have to be aborted.

A value is "LIBRARY.FIRST.INDEX" and padding. Its number in its stream is FIRST + INDEX.
"""

import contextlib
import functools
import itertools
import logging
import random
import re
import threading
import time
import traceback

import checks
import confluent_kafka
import harness
import kafka_queue
from client_driver import Driver
from cluster_load import ENDLESS
from confluent_kafka import KafkaError, KafkaException, TopicPartition
from deployment import GATEWAY_TOPIC, PASSWORD, SHARED_TOPIC, USER
from followers import Followers
from gateways import Gateways

TOPICS = {
    "plain": [],
    "compacted": ["--config=cleanup.policy=compact"],
    "tiered": ["--config=remote.storage.enable=true"],
    "transactional": [],
    "queue": [],
}
READ_TOPICS = [*TOPICS, GATEWAY_TOPIC]
KAFKA_GROUP, DRIVER_GROUP, QUEUE_GROUP = "readers", "g", "workers"
PARTITIONS = range(3)
BURST, SIZE, PERIOD_S = 10, 200, 0.5  # each producer sends BURST records of SIZE bytes to each partition in a period
KEYS = 1500  # of a stream in the compacted topic: a record is replaced after 75 s
REREAD_S = 90  # longer than a record stays on the disks of the tiered topic
CHURN_PAUSE_S = 2
STUCK_S = 5  # see MetadataLog
WAIT_MS = harness.WAIT_S * 1000


def retry(call, *args):
    """Call a transactional function of librdkafka. Returns False if the transaction must be aborted."""
    while True:
        try:
            call(*args)
            return True
        except KafkaException as exception:
            if exception.args[0].txn_requires_abort():
                return False
            if not exception.args[0].retriable():
                raise


class MetadataLog:
    """A logger for librdkafka with `debug=metadata`. It keeps what the nodes have responded about topics.

    A new consumer also reports an unknown topic without having asked any node: this happens if it loses its only
    connection while it logs in at its coordinator. Only its log tells the two cases apart.

    If its node dies during its first request for the topic, librdkafka 2.0 asks no other node for five minutes, also
    with Kafka. An application must then start a new consumer.
    """

    def __init__(self):
        self.topics, self.failed_at_s = [], None

    def is_stuck(self):
        return not self.topics and self.failed_at_s is not None and time.monotonic() > self.failed_at_s + STUCK_S

    def log(self, level, text, *args):
        if self.failed_at_s is None and (text % args).startswith("FAIL"):
            self.failed_at_s = time.monotonic()
        self.topics += re.findall(r"Topic #\d+/\d+: (.*)", text % args)
        logging.getLogger("librdkafka").log(level, text, *args)

    def assert_topic_was_known(self):
        assert self.topics and not any("Unknown topic" in topic for topic in self.topics), self.topics


class KafkaProducer:
    library = "librdkafka"

    def __init__(self, clients, topic, transactional_id=None):
        options = {"transactional.id": transactional_id} if transactional_id else {"enable.idempotence": True}
        self.client = confluent_kafka.Producer(clients.kafka_config(options))
        self.topic, self.delivered = topic, []
        if transactional_id:
            assert retry(self.client.init_transactions)

    def send(self, partition, first):
        """Returns False if the transaction must be aborted."""
        delivered = self.delivered

        def on_delivery(number, error, message):
            delivered.append((partition, number, message.offset(), error))

        for index in range(BURST):
            value, key = f"{self.library}.{first}.{index}".ljust(SIZE), f"{self.library}{(first + index) % KEYS}"
            try:
                self.client.produce(self.topic, value, key, partition, functools.partial(on_delivery, first + index))
            except KafkaException as exception:
                if exception.args[0].code() != confluent_kafka.KafkaError._STATE:
                    raise
                return False
        return True

    def reports(self):
        """[(partition, number, offset, error)] since the last call."""
        self.client.poll(0)
        reports = self.delivered.copy()
        self.delivered.clear()
        return reports

    def flush(self):
        assert self.client.flush(harness.WAIT_S) == 0

    def begin(self):
        self.client.begin_transaction()

    def commit(self):
        return retry(self.client.commit_transaction)

    def abort(self):
        assert retry(self.client.abort_transaction)


class DriverProducer:
    """Has the methods of KafkaProducer."""

    library = "libstreamit"

    def __init__(self, clients, topic, transactional_id=None):
        self.driver = clients.driver()
        self.driver.ok("producer", acks=0, **({"id": transactional_id} if transactional_id else {}))  # 0: quorum
        self.driver.ok("topic", topic)
        self.driver.ok("keys", self.library, KEYS * len(PARTITIONS))
        self.sequences = itertools.count()
        self.numbers = {}  # of the records without a report, by the driver's sequence

    def send(self, partition, first):
        for number in range(first, first + BURST):
            self.numbers[next(self.sequences)] = number
        self.driver.ok("send", BURST, partition, f"{self.library}.{first}.", SIZE)
        return True

    def reports(self):
        reports = []
        for line in self.driver.take():
            assert line[0] == "report", line
            _, _, partition, offset, code, _, sequence, *message = line
            error = None if code == "OK" else " ".join([code, *message])
            reports.append((int(partition), self.numbers.pop(int(sequence)), int(offset), error))
        return reports

    def _retry(self, command):
        while True:
            self.driver.start(command)
            response = self.driver.answer()
            if response[0] == "ok":
                return True
            if response[1] == "abort:":
                return False
            assert response[1].startswith("retry"), response

    def flush(self):
        self.driver("flush", WAIT_MS)  # the reports have the errors

    def begin(self):
        assert self._retry("begin")

    def commit(self):
        return self._retry("decide")

    def abort(self):
        assert self._retry("abort")


PRODUCERS = KafkaProducer, DriverProducer


class Clients:
    def __init__(self, deployment, progress, report):
        self.deployment, self.progress, self.report = deployment, progress, report
        self.streams = {
            (topic, partition, producer.library): checks.Stream(
                f"{topic}-{partition} from {producer.library}", report, KEYS if topic == "compacted" else None
            )
            for topic, partition, producer in itertools.product(TOPICS, PARTITIONS, PRODUCERS)
        }
        self.stop_writing, self.stop_reading = threading.Event(), threading.Event()
        self.writers, self.readers = [], []  # threads
        self.cursors = {}  # the topics of each reader, by its cursor
        self.reference = checks.Cursor("librdkafka reader")
        self.queue = checks.QueueCursor("queue worker")
        self.checkpoints = [(time.monotonic(), {})]  # earlier positions of self.reference
        self.committed = {}  # the sum of each group's offsets after the latest event
        self.churned = 0

        self.gateways = Gateways(self)
        self.streams.update(self.gateways.streams)

    def kafka_config(self, options):
        return {
            "bootstrap.servers": self.deployment.cluster.kafka,
            "logger": logging.getLogger("librdkafka"),
            **self.deployment.kafka_login(),
            **options,
        }

    def driver(self):
        """Its process ends with the calling thread."""
        return Driver(self.deployment.cluster.servers, tls_ca=self.deployment.ca.file, user=USER, password=PASSWORD)

    def _thread(self, name, run, *args):
        def guarded():
            try:
                run(*args)
            except Exception:  # pylint: disable=broad-except
                self.report("client failed", name, traceback.format_exc())

        thread = threading.Thread(target=guarded, name=name, daemon=True)
        thread.start()
        return thread

    def start(self):
        for topic, settings in {**TOPICS, SHARED_TOPIC: [], GATEWAY_TOPIC: []}.items():
            self.deployment.cli("topic", "create", topic, "--partitions", len(PARTITIONS), "--replication=3", *settings)
        self.deployment.start_mirror(READ_TOPICS, [KAFKA_GROUP, DRIVER_GROUP])
        self.deployment.start_site()
        followers = Followers(self).start()

        for topic, producer in itertools.product(TOPICS, PRODUCERS):
            self.writers.append(self._thread(f"{producer.library} producer of {topic}", self._produce, producer, topic))
        for name, visit in ("librdkafka churn", self._visit_kafka), ("command line churn", self._visit_cli):
            self.writers.append(self._thread(name, self._churn, name, visit))
        self.writers.append(self._thread("changes of settings", self._change_settings))
        self.writers += [self._thread(name, run) for name, run in self.gateways.threads().items()]

        for cursor, topics, run in (
            (self.reference, READ_TOPICS, self._read_kafka),
            (checks.Cursor("libstreamit reader"), READ_TOPICS, self._read_driver),
            (checks.Cursor("standby reader"), READ_TOPICS, functools.partial(self._read_kafka, standby=True)),
            (checks.Cursor("librdkafka group", repeats=True), ["plain"], self._read_kafka),
            (checks.Cursor("libstreamit group", repeats=True), ["plain"], self._read_driver),
            (self.queue, ["queue"], self._work),
            (checks.Cursor("HTTP reader"), [GATEWAY_TOPIC], self.gateways.read_http),
            *followers,
        ):
            self.cursors[cursor] = topics
            for topic, partition in itertools.product(topics, PARTITIONS):
                self.progress.made(f"{cursor.name} of {topic}-{partition}")
            self.readers.append(self._thread(cursor.name, run, cursor, topics))

        harness.until("all streams are read", lambda: len(self.reference.next) == len(self.streams))

    # ---- producers

    def _produce(self, producer_class, topic):
        transactional = topic == "transactional"
        streams = [self.streams[topic, partition, producer_class.library] for partition in PARTITIONS]
        for stream in streams:
            self.progress.made(stream.name)
        producer = producer_class(self, topic, producer_class.library if transactional else None)

        def collect():
            for partition, number, offset, error in producer.reports():
                stream = streams[partition]
                if number in stream.aborted:
                    continue
                if error:
                    self.report("send failed", stream.name, f"record {number}: {error}")
                    continue
                stream.locate("the producer", number, offset)
                self.progress.made(stream.name)

        for burst in itertools.count():
            if transactional:
                producer.begin()
            numbers = [stream.send(BURST) for stream in streams][0]
            sent = all(producer.send(partition, numbers[0]) for partition in PARTITIONS)
            stopping = self.stop_writing.wait(PERIOD_S)  # most events meet an open transaction

            if transactional:
                producer.flush()
                commits = sent and burst % 5 != 4
                if not (commits and producer.commit()):
                    for stream in streams:
                        stream.abort(numbers)
                    producer.abort()

            if stopping:
                break
            collect()

        producer.flush()
        collect()

    # ---- readers

    def _identify(self, topic, partition, value):
        """The stream and the number of a record."""
        library, first, index = value.split(".")
        return self.streams[topic, partition, library], int(first) + int(index)

    def read(self, cursor, topic, partition, offset, value):
        stream, number = self._identify(topic, partition, value)
        if number >= cursor.next.get(stream, 0):
            self.progress.made(f"{cursor.name} of {topic}-{partition}")

            # The site acknowledges its records by itself. Only their arrival shows that the forwarder continues.
            if cursor is self.reference and stream is self.streams.get((topic, partition, "site")):
                self.progress.made(f"forwarder to {topic}-{partition}")
        cursor.read(stream, number, offset)

    def _consumer(self, group=None, standby=False, **more):
        if group:
            options = {"group.id": group, "auto.offset.reset": "earliest"}
        else:
            options = {"group.id": "unused", "auto.offset.reset": "error", "enable.auto.commit": False}
        if standby:
            options["bootstrap.servers"] = self.deployment.standby.kafka
        return contextlib.closing(confluent_kafka.Consumer(self.kafka_config({"check.crcs": True, **options, **more})))

    def _poll(self, consumer, ignored_error=None):
        for message in consumer.consume(1000, 0.2):
            if message.error() and message.error().code() == ignored_error:
                logging.info("%s", message.error())
                continue

            assert not message.error(), message.error()
            yield message.topic(), message.partition(), message.offset(), message.value().decode().rstrip("\0")

    def _read_kafka(self, cursor, topics, standby=False):
        with self._consumer(KAFKA_GROUP if cursor.repeats else None, standby) as consumer:
            if cursor.repeats:
                consumer.subscribe(topics)
            else:
                consumer.assign([TopicPartition(topic, partition, 0) for topic in topics for partition in PARTITIONS])

            while not self.stop_reading.is_set():
                for record in self._poll(consumer):
                    self.read(cursor, *record)

    def _read_driver(self, cursor, topics):
        driver = self.driver()
        driver.ok("consumer")
        if cursor.repeats:
            driver.ok("subscribe", ",".join(topics), start=1)
        else:
            for topic, partition in itertools.product(topics, PARTITIONS):
                driver.ok("assign", topic, partition, 0)
        driver.start("drain", WAIT_MS, ENDLESS)

        while not self.stop_reading.wait(0.2):
            assert not driver.answers, driver.answers
            for kind, *words in driver.take():
                assert kind != "lost", words
                if kind == "record":
                    self.read(cursor, words[0], int(words[1]), int(words[2]), words[3])

    def _work(self, cursor, topics):
        def identify(job):
            return self._identify(job.topic, job.partition, job.value.decode().rstrip("\0"))

        cluster = self.deployment.cluster
        with kafka_queue.Worker(cluster.kafka, QUEUE_GROUP, topics, self.deployment.connect) as worker:
            while not self.stop_reading.wait(0.1):
                # The worker asks the first node that it reaches for metadata, and that one may be cut off.
                addresses = cluster.kafka.split(",")
                worker.addresses = ",".join(random.sample(addresses, len(addresses)))

                jobs = worker.poll()
                for job in jobs:
                    cursor.read(*identify(job), job.offset)

                # A delivery alone is no progress: a queue that confirms nothing repeats its records.
                for job in worker.acknowledge(jobs):
                    cursor.accept(*identify(job))
                    self.progress.made(f"{cursor.name} of {job.topic}-{job.partition}")

    def reread(self):
        """A new reader gets the records from before the event again: the others had them before it could lose them."""
        now, ends = time.monotonic(), self.reference.next.copy()
        while len(self.checkpoints) > 1 and self.checkpoints[1][0] < now - REREAD_S:
            _, old = self.checkpoints.pop(0)
            for stream in self._streams_of(["queue"]):
                self.queue.expect(stream, old.get(stream, 0))
        start = self.checkpoints[0][1]
        self.checkpoints.append((now, ends))

        offsets = dict.fromkeys(itertools.product(READ_TOPICS, PARTITIONS), 0)
        for (topic, partition, _), stream in self.streams.items():
            if stream in start:
                offsets[topic, partition] = max(offsets[topic, partition], stream.offsets[start[stream] - 1] + 1)

        cursor = checks.Cursor("later reader", start)
        with self._consumer() as consumer:
            consumer.assign([TopicPartition(*partition, offset) for partition, offset in offsets.items()])
            while any(cursor.next.get(stream, 0) < end for stream, end in ends.items()):
                if time.monotonic() > now + harness.WAIT_S:
                    break
                for topic, partition, offset, value in self._poll(consumer):
                    cursor.read(*self._identify(topic, partition, value), offset)

        for stream, end in ends.items():
            cursor.expect(stream, end)

    def wait_groups_mirrored(self):
        def committed(group, server=None):
            description = self.deployment.cluster.ask("group", "describe", group, server=server) or {"partitions": []}
            return sum(partition["committed"] or 0 for partition in description["partitions"])

        def newly_committed(group):
            """The standby has the older offsets even if the mirror has stopped copying them."""
            total = committed(group)
            return total > self.committed.get(group, 0) and total

        standby = self.deployment.standby.server
        for group in KAFKA_GROUP, DRIVER_GROUP:
            due = harness.until(f"the group {group} has committed more", lambda: newly_committed(group))
            self.committed[group] = due
            self.deployment.mirror.until(f"the offsets of {group}", lambda: committed(group, standby) >= due)

    def _streams_of(self, topics):
        return [stream for (topic, _, _), stream in self.streams.items() if topic in topics]

    # ---- topics, groups and producers that come and go

    def _churn(self, client, visit):
        """`visit` uses a new topic, and yields whenever one of its clients has succeeded."""
        cli = functools.partial(self.deployment.cli, user=USER)
        for count in itertools.count():
            name = f"{client.replace(' ', '-')}-{count}"
            settings = TOPICS[("plain", "compacted", "tiered")[count % 3]]
            self.progress.made(client)

            try:
                cli("topic", "create", name, "--partitions=2", "--replication=3", "--if-not-exists", *settings)
                self.progress.made(client)
                for step in visit(name):
                    logging.info("%s: %s", name, step)
                    self.progress.made(client)
                cli("topic", "delete", name, "--if-exists")
                self.progress.made(client)
                self.churned += 1
            except (AssertionError, KafkaException):
                self.report("client failed", client, f"{name}: {traceback.format_exc()}")

            if self.stop_writing.wait(CHURN_PAUSE_S):
                return

    def _visit_kafka(self, name):
        producer = confluent_kafka.Producer(self.kafka_config({"transactional.id": name, "client.id": name}))
        assert retry(producer.init_transactions)
        yield "initialized"

        while True:
            producer.begin_transaction()
            for topic in name, SHARED_TOPIC:
                producer.produce(topic, name, name)
            if retry(producer.commit_transaction):
                break
            assert retry(producer.abort_transaction)
        yield "produced"

        while not (yield from self._consume_once(name)):
            logging.info("%s: a new consumer replaces one that is stuck", name)
        yield "closed"

    def _consume_once(self, name):
        """Returns False if the consumer is stuck. Its time counts as a wait."""
        responses, unknown = MetadataLog(), KafkaError.UNKNOWN_TOPIC_OR_PART
        with self._consumer(name, debug="metadata", logger=responses) as consumer:
            consumer.subscribe([name])
            records = harness.until(
                f"{name} is read", lambda: list(self._poll(consumer, ignored_error=unknown)) or responses.is_stuck()
            )
            if records is True:
                return False

            responses.assert_topic_was_known()
            assert [value for *_, value in records] == [name], records
            yield "consumed"
            consumer.commit(offsets=[TopicPartition(SHARED_TOPIC, 0, 0)])
        return True

    def _visit_cli(self, name):
        cli = functools.partial(self.deployment.cli, user=USER)
        cli("produce", name, "--key-separator==", data=f"key={name}\n")
        yield "produced"

        output = cli("consume", name, "--group", name, "--from=beginning", "--count=1")
        assert output == f"{name}\n", output
        yield "consumed"

    def _change_settings(self):
        """Fill the metadata log, so that it reaches its full length in the first third. Results do not matter."""
        values = itertools.count(1 << 30)
        while not self.stop_writing.wait(1):
            with contextlib.suppress(OSError), self.deployment.connect(self.deployment.steady.kafka) as wire:
                while not self.stop_writing.wait(0.12):
                    setting = {"name": "retention.bytes", "config_operation": 0, "value": str(next(values))}
                    topic = {"resource_type": 2, "resource_name": SHARED_TOPIC, "configs": [setting]}
                    wire.call("IncrementalAlterConfigs", 1, resources=[topic])

    # ---- the end

    def records(self):
        return sum(len(stream.offsets) - len(stream.aborted) for stream in self.streams.values())

    def finish(self):
        """Stop the producers. Every reader must then get their last records."""
        self.stop_writing.set()
        harness.until("the producers end", lambda: not any(thread.is_alive() for thread in self.writers))

        due = [
            (cursor, stream, len(stream.offsets))
            for cursor, topics in self.cursors.items()
            for stream in self._streams_of(topics)
        ]
        with contextlib.suppress(AssertionError):  # `expect` names what is missing
            harness.until("all is read", lambda: not any(cursor.missing(*rest) for cursor, *rest in due), timeout=60)
        for cursor, stream, end in due:
            cursor.expect(stream, end)
        self.gateways.check_every_node(all_schemas=True)

        if left := re.findall(r"\S+-churn-\d+", self.deployment.cli("topic", "list")):
            self.report("not deleted", "short-lived topics", " ".join(left))

    def close(self):
        self.stop_writing.set()
        self.stop_reading.set()
        end = time.monotonic() + checks.STALL_S
        for thread in self.writers + self.readers:
            thread.join(max(0, end - time.monotonic()))
