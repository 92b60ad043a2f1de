"""Starts the image with both modes of the Kafka class of Testcontainers, sends a record through it, and prints the
record."""

from confluent_kafka import Consumer, Producer
from testcontainers.community.kafka import KafkaContainer


def round_trip(value, servers):
    producer = Producer({"bootstrap.servers": servers})
    producer.produce("t", value)
    producer.flush(60)

    consumer = Consumer({"bootstrap.servers": servers, "group.id": "g", "auto.offset.reset": "earliest"})
    consumer.subscribe(["t"])
    print(consumer.poll(60).value().decode())
    consumer.close()


with KafkaContainer("streamit") as kafka:
    round_trip("zookeeper", kafka.get_bootstrap_server())

# with_kraft() takes the tag for a version of Confluent's image.
with KafkaContainer("streamit:7.0.0").with_kraft() as kafka:
    round_trip("kraft", kafka.get_bootstrap_server())
