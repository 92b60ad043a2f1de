"""The application of ../test_schema_clients.py with the serializers of confluent-kafka."""

import base64
import json
import sys

from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from confluent_kafka.schema_registry import Schema, SchemaReference, SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.schema_registry.json_schema import JSONDeserializer, JSONSerializer
from confluent_kafka.schema_registry.protobuf import ProtobufDeserializer, ProtobufSerializer
from confluent_kafka.serialization import MessageField, SerializationContext
from google.protobuf import descriptor_pb2, json_format, message_factory

KAFKA = {"bootstrap.servers": sys.argv[1], "log_level": 0}
registry = SchemaRegistryClient({"url": sys.argv[2]})
producer = Producer({**KAFKA, "enable.idempotence": True})


def message_class(command):
    """The class that protoc would generate."""
    files = descriptor_pb2.FileDescriptorSet.FromString(base64.b64decode(command["descriptors"])).file
    return message_factory.GetMessages(files)["shop.Order"]


def encode(command, context):
    kind, value = command["type"], command["value"]
    if kind == "PROTOBUF":  # this serializer registers the imports itself
        order = message_class(command)
        return ProtobufSerializer(order, registry)(order(**value), context)

    subject, inner = command["referenceSubject"], Schema(command["referenceSchema"], kind)
    registry.register_schema(subject, inner)
    reference = SchemaReference(command["referenceName"], subject, registry.lookup_schema(subject, inner).version)

    schema = Schema(command["schema"], kind, [reference])
    serializer = AvroSerializer(registry, schema) if kind == "AVRO" else JSONSerializer(schema, registry)
    return serializer(value, context)


def decode(command, data, context):
    if command["type"] == "AVRO":
        return AvroDeserializer(registry)(data, context)
    if command["type"] == "JSON":
        return JSONDeserializer(None, schema_registry_client=registry)(data, context)
    return json_format.MessageToDict(ProtobufDeserializer(message_class(command), None, registry)(data, context))


def read(command, context):
    consumer, values = Consumer({**KAFKA, "group.id": "unused", "enable.auto.commit": False}), []
    consumer.assign([TopicPartition(command["topic"], partition, OFFSET_BEGINNING) for partition in range(3)])

    while len(values) < command["count"]:
        message = consumer.poll()
        if not message.error():
            values.append(decode(command, message.value(), context))
    consumer.close()
    return values


def main():
    for command in map(json.loads, sys.stdin):
        context, values = SerializationContext(command["topic"], MessageField.VALUE), None

        if "value" in command:
            errors = []
            producer.produce(command["topic"], encode(command, context), on_delivery=lambda e, _: errors.append(e))
            producer.flush()
            assert errors == [None], errors
        else:
            values = read(command, context)
        print(json.dumps(values), flush=True)


main()
