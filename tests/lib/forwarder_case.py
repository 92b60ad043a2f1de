"""A site with the plugin forwarder_kafka, its centre, and the link between them."""

import collections
import json
import re

import confluent_kafka

import harness
from uplink import Uplink

GROUP = "streamit.forwarder.forwarder_kafka"
NO_AUTO_CREATION = "broker.auto_create_topics=false"

Origin = collections.namedtuple("Origin", "site topic partition epoch offset span")
Record = collections.namedtuple("Record", "partition key value headers timestamp origin")


def plugin(to, site="shop", topics="sales", **options):
    """The instance in a configuration file."""
    options = {"to": to, "site": site, "topics": topics, **options}
    return "forwarder_kafka: { " + "".join(f"{key} = {json.dumps(value)}; " for key, value in options.items()) + "};"


def produce(servers, topic, records, **config):
    """Write records, which are the arguments of Producer.produce, with the partitions of Kafka's Java client."""
    failures = []
    producer = confluent_kafka.Producer(
        {
            "bootstrap.servers": servers,
            "partitioner": "murmur2",
            "max.in.flight": 1,
            "message.max.bytes": 1 << 21,
            "log_level": 0,
            **config,
        }
    )
    for record in records:
        producer.produce(topic, on_delivery=lambda error, _: error and failures.append(error), **record)
    assert producer.flush(harness.WAIT_S) == 0 and not failures, failures[:3]


def numbered(first, end, keys=7, padding=lambda: b""):
    """Records whose values begin with their numbers."""
    return [{"key": b"k%d" % (i % keys), "value": b"%d " % i + padding()} for i in range(first, end)]


def number_of(record):
    return int(record.value.split(b" ")[0])


def _record_of(message):
    headers = message.headers() or []
    origin = None
    if headers and headers[-1][0] == "streamit-origin":
        site, topic, source, epoch, offset = headers.pop()[1].decode().split("/")
        partition, _, span = source.partition(".")
        origin = Origin(site, topic, int(partition), int(epoch), int(offset), span)
    return Record(message.partition(), message.key(), message.value(), headers, message.timestamp()[1], origin)


def read(servers, topic, **config):
    """All committed records, partition by partition. `headers` lacks the last origin."""
    consumer = confluent_kafka.Consumer(
        {
            "bootstrap.servers": servers,
            "group.id": "reader",
            "enable.auto.commit": False,
            "enable.partition.eof": True,
            "fetch.wait.max.ms": 10,
            "log_level": 0,
            **config,
        }
    )
    unread = set(consumer.list_topics(topic, harness.WAIT_S).topics[topic].partitions)
    consumer.assign([confluent_kafka.TopicPartition(topic, p, confluent_kafka.OFFSET_BEGINNING) for p in unread])
    records = []
    while unread:
        message = consumer.poll(harness.WAIT_S)
        if not message.error():
            records.append(_record_of(message))
        else:
            assert message.error().code() == confluent_kafka.KafkaError._PARTITION_EOF, message.error()
            unread.discard(message.partition())
    consumer.close()
    return sorted(records, key=lambda record: record.partition)


def without_duplicates(records):
    """The records that the consumer of docs/guides/remote-site.md keeps."""
    highest, kept = {}, []
    for record in records:
        site, topic, partition, *place, span = record.origin
        source = record.partition, site, topic, partition, span
        if place > highest.get(source, []):
            highest[source] = place
            kept.append(record)
    return kept


def conditions(node):
    """The forwarder's health conditions, as {name: detail}."""
    found = json.loads(node.get("/ready")[1])["conditions"]
    return {row["condition"]: row["detail"] for row in found if row["condition"].startswith("forwarder_")}


class ForwarderCase(harness.TestCase):
    """Nodes start with the topic `sales`."""

    def start_centre(self, *settings, partitions=3, sets=(), config=harness.CONFIG, **link):
        self.link = Uplink(**link)
        self.addCleanup(self.link.close)
        self.centre = self.node("centre", [self.link.advertised, NO_AUTO_CREATION, *sets], config=config)
        self.centre.kafka_options = {"port": harness.reserve_port(), "advertised_host": "127.0.0.1"}
        self.centre.start()
        self.link.target = self.centre.kafka
        if partitions:
            self.create(self.centre, "sales", partitions, *settings)

    def configure(self, plugins="", **options):
        """Write the site's configuration file. Returns its path."""
        return harness.with_plugins(self.folder, plugins + plugin(**{"to": self.link.address, **options}))

    def start_site(self, *settings, partitions=2, **options):
        self.site = self.node("site", config=self.configure(**options)).start()
        self.create(self.site, "sales", partitions, *settings)

    def create(self, node, topic, partitions, *settings):
        self.cli(node, "topic", "create", topic, "--partitions", partitions, *(f"--config={s}" for s in settings))

    def read_centre(self, topic="sales", **config):
        """The centre advertises the link, so this makes that wide."""
        self.link.bytes_per_s, self.link.delay_s = float("inf"), 0
        return read(self.centre.kafka, topic, **config)

    def lags(self, site, topic="sales"):
        """The lag of each partition in the forwarder's group; None where it is not known."""
        result = self.cli(site, "group", "describe", GROUP, "--json", status=None)
        rows = result.json["partitions"] if result.status == 0 else []
        return [row["lag"] for row in rows if row["topic"] == topic]

    def wait_forwarded(self, site=None, topic="sales"):
        site = site or self.site
        harness.until(lambda: f"the lag is 0: {self.lags(site, topic)}", lambda: set(self.lags(site, topic)) == {0})

    def wait_acknowledged(self, count):
        """Until the running process has forwarded at least `count` records."""
        harness.until(f"{count} are forwarded", lambda: self.site.metric("streamit_forwarder_records_total") >= count)

    def wait_condition(self, name, pattern=""):
        """Returns the match in its detail."""
        return harness.until(
            lambda: f"{name} with {pattern}: {conditions(self.site)}",
            lambda: name in (found := conditions(self.site)) and re.search(pattern, found[name]),
        )

    def wait_healthy(self):
        harness.until(lambda: f"no condition: {conditions(self.site)}", lambda: not conditions(self.site))

    def assert_in_order(self, records, numbers):
        """Without duplicates, the centre has exactly these numbered records, and those of each key in order."""
        records = without_duplicates(records)
        self.assertEqual(sorted(map(number_of, records)), list(numbers))
        by_key = collections.defaultdict(list)
        for record in records:
            by_key[record.key].append(number_of(record))
        for key, found in by_key.items():
            self.assertEqual(found, sorted(found), key)
