"""The load of cluster_load.py through librdkafka: idempotent producers, and readers without a group.

Producer and Reader have those commands of client_driver.Driver that the load uses.
"""

import threading
import time

import confluent_kafka

import harness
from cluster_load import Load
from history import INDEFINITE

QUIET = {"log_level": 2, "reconnect.backoff.max.ms": 1000}


def idempotent_producer(cluster):
    return confluent_kafka.Producer(
        {
            "bootstrap.servers": cluster.kafka,
            "enable.idempotence": True,
            "message.timeout.ms": int(harness.WAIT_S * 1000),
            **QUIET,
        }
    )


class Client:
    def ok(self, command, *args):
        getattr(self, command)(*args)


class Producer(Client):
    def __init__(self, cluster, topic):
        self.client, self.topic = idempotent_producer(cluster), topic
        self.sent = 0
        self.lines, self.times = [], []

    def send(self, count, partition, prefix, size):
        for i in range(count):
            self.client.produce(
                self.topic,
                f"{prefix}{i}".ljust(size),
                partition=partition,
                on_delivery=lambda error, message, sequence=self.sent: self._report(sequence, error, message),
            )
            self.sent += 1
        self.client.poll(0)

    def _report(self, sequence, error, message):
        self.lines.append(("report", sequence, message.partition(), message.offset(), error.name() if error else "OK"))
        self.times.append(time.monotonic())

    def flush(self, timeout_ms):
        self.client.flush(timeout_ms / 1000)

    def reports(self):
        """The binding does not say whether a failed record may have been stored."""
        return {sequence: (code, INDEFINITE, offset) for _, sequence, _, offset, code in self.lines}

    def kill(self):
        self.client = None

    end = kill


class Reader(Client):
    """Reads from the start until it is killed. An offset out of range is an error, so a reader cannot skip or repeat
    records unnoticed."""

    def __init__(self, cluster, topic, partitions, errors):
        self.client = confluent_kafka.Consumer(
            {
                "bootstrap.servers": cluster.kafka,
                "group.id": "unused",
                "enable.auto.commit": False,
                "auto.offset.reset": "error",
                "check.crcs": True,
                **QUIET,
            }
        )
        self.client.assign([confluent_kafka.TopicPartition(topic, partition, 0) for partition in range(partitions)])
        self.records, self.errors, self.ended = [], errors, False
        self.thread = threading.Thread(target=self._read, daemon=True)
        self.thread.start()

    def _read(self):
        while not self.ended:
            for message in self.client.consume(1000, 0.1):
                if message.error():
                    self.errors.append(f"a reader got {message.error()}")
                else:
                    self.records.append(
                        ("record", message.partition(), message.offset(), message.value().decode().rstrip())
                    )
        self.client.close()

    def start(self, *_):
        pass

    def drain(self, _timeout_ms, count):
        self.wait(lambda _: len(self.records) >= count, f"{count} records are read")

    def wait(self, condition, what):
        harness.until(what, lambda: self.errors or condition(self))

    def of(self, _kind):
        return self.records

    def kill(self):
        self.ended = True
        self.thread.join(harness.WAIT_S)


class KafkaLoad(Load):
    def _producer(self):
        return Producer(self.cluster, self.topic)

    def reader_of(self, topic):
        return Reader(self.cluster, topic, self.partitions, self.errors)

    def finish(self):
        """No fault lasts as long as the producers retry, so every record must be acknowledged."""
        wrong = super().finish()
        return wrong + [f"a record failed with {code}" for code in set(self.history.unknown.values())]
