"""validated.py SERVER REGISTRY: confluent-kafka sends Avro, plain text and Avro to the topic t, and prints each offset
or error."""

import json
import sys

from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient, topic_subject_name_strategy
from confluent_kafka.schema_registry.avro import AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext


def avro(field):
    """Each field makes a new version of the schema. The default keeps it compatible with the others."""
    schema = {"type": "record", "name": "Order", "fields": [{"name": field, "type": "int", "default": 0}]}
    serializer = AvroSerializer(
        SchemaRegistryClient({"url": sys.argv[2]}),
        json.dumps(schema),
        conf={"subject.name.strategy": topic_subject_name_strategy},
    )
    return serializer({field: 1}, SerializationContext("t", MessageField.VALUE))


producer = Producer({"bootstrap.servers": sys.argv[1], "enable.idempotence": True})
for name in "id", None, "amount":
    producer.produce(
        "t",
        avro(name) if name else b"plain text",
        on_delivery=lambda error, message: print(error.name() if error else message.offset()),
    )
    producer.flush()
