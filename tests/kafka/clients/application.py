"""The application of README.md with three libraries for Python."""

import asyncio
import os
import select
import sys
import time

LIBRARY, SERVER, COMMAND, TOPIC, *ARGUMENTS = sys.argv[1:]
MECHANISM, PASSWORD = os.environ.get("MECHANISM"), os.environ.get("PASSWORD")
HEADERS = [("name", b"value")]
# kafka-python and aiokafka have the same options.
OPTIONS = {"bootstrap_servers": SERVER}
if MECHANISM:
    OPTIONS.update(
        security_protocol="SASL_PLAINTEXT",
        sasl_mechanism=MECHANISM,
        sasl_plain_username="admin",
        sasl_plain_password=PASSWORD,
    )
RACK = os.environ.get("RACK")
COPIER = {
    "group_id": TOPIC,
    "auto_offset_reset": "earliest",
    "enable_auto_commit": False,
    "isolation_level": "read_committed",
}


def records():
    return [line.split() for line in sys.stdin.buffer]


def running():
    return not select.select([sys.stdin], [], [], 0)[0]


def show(partition, offset, key, value):
    print(partition, offset, key.decode(), value.decode(), flush=True)


class Confluent:
    def __init__(self):
        import confluent_kafka.admin

        self.lib, self.options = confluent_kafka, {"bootstrap.servers": SERVER}
        if MECHANISM:
            self.options.update(
                {
                    "security.protocol": "SASL_PLAINTEXT",
                    "sasl.mechanism": MECHANISM,
                    "sasl.username": "admin",
                    "sasl.password": PASSWORD,
                }
            )
        if MECHANISM == "OAUTHBEARER":
            self.options.update(
                {
                    "sasl.oauthbearer.method": "oidc",
                    "sasl.oauthbearer.token.endpoint.url": os.environ["TOKEN_URL"],
                    "sasl.oauthbearer.client.id": "app",
                    "sasl.oauthbearer.client.secret": "secret",
                }
            )

    def write(self, codec):
        producer, errors = (
            self.lib.Producer({**self.options, "compression.codec": codec, "enable.idempotence": True}),
            set(),
        )
        for key, value in records():
            producer.produce(TOPIC, value, key, headers=HEADERS, on_delivery=lambda error, _: errors.add(error))
        producer.flush()
        assert errors == {None}, errors

    @staticmethod
    def show(messages):
        for message in messages:
            assert not message.error(), message.error()
            show(message.partition(), message.offset(), message.key(), message.value())

    def read(self, count):
        consumer = self.lib.Consumer(
            {
                **self.options,
                "group.id": "unused",
                "enable.auto.commit": False,
                "check.crcs": True,
                "client.rack": RACK or "",
            }
        )
        consumer.assign([self.lib.TopicPartition(TOPIC, 0, self.lib.OFFSET_BEGINNING)])
        for _ in range(int(count)):
            self.show(consumer.consume(1))
        consumer.close()

    def member(self, mode, name):
        options = {**self.options, "group.id": TOPIC, "auto.offset.reset": "earliest"}
        for word in mode.split():
            options.update(
                {
                    "eager": {},
                    "cooperative": {"partition.assignment.strategy": "cooperative-sticky"},
                    "static": {"group.instance.id": name},
                    "KIP-848": {"group.protocol": "consumer"},
                }[word]
            )
        consumer = self.lib.Consumer(options)
        consumer.subscribe([TOPIC])
        while running():
            self.show(consumer.consume(100, 0.1))
        consumer.close()

    def worker(self):
        def answer(message):
            kind = (
                message.value()
                .decode()
                .split("-")[0]
                .replace("retry", "release" if message.delivery_count() == 1 else "accept")
            )
            return self.lib.AcknowledgeType[kind.upper()]

        def report(kind, message, at):
            print(
                kind,
                message.value().decode(),
                f"{message.partition()},{message.delivery_count()},{int(at * 1000)}",
                flush=True,
            )

        with self.lib.ShareConsumer(
            {**self.options, "group.id": TOPIC, "share.acknowledgement.mode": "explicit", "max.poll.records": 10}
        ) as worker:
            worker.subscribe([TOPIC])
            while running():
                messages, polled = list(worker.poll(0.5)), time.time()
                for message in messages:
                    assert not message.error(), message.error()
                    report("delivered", message, polled)
                    time.sleep(0.005)
                    worker.acknowledge(message, answer(message))
                stored = {row.partition for row, error in worker.commit_sync().items() if error is None}
                for message in messages:
                    if message.partition() in stored and answer(message) == self.lib.AcknowledgeType.ACCEPT:
                        report("confirmed", message, time.time())

    def copy(self, count):
        producer = self.lib.Producer({**self.options, "transactional.id": TOPIC})
        consumer = self.lib.Consumer(
            {**self.options, "group.id": TOPIC, "auto.offset.reset": "earliest", "enable.auto.commit": False}
        )
        producer.init_transactions()
        consumer.subscribe([TOPIC])
        for message in consumer.consume(int(count)):
            for end in producer.abort_transaction, producer.commit_transaction:
                producer.begin_transaction()
                producer.produce("copy", message.value(), message.key())
                producer.flush()
                producer.send_offsets_to_transaction(
                    [self.lib.TopicPartition(TOPIC, 0, message.offset() + 1)], consumer.consumer_group_metadata()
                )
                end()
        consumer.close()

    def admin(self):
        lib = self.lib.admin
        client = lib.AdminClient(self.options)
        client.create_topics([lib.NewTopic(TOPIC, 2, config={"retention.ms": "1000000"})])[TOPIC].result()
        client.create_partitions([lib.NewPartitions(TOPIC, 3)])[TOPIC].result()
        change = lib.ConfigEntry("retention.ms", "2000000", incremental_operation=lib.AlterConfigOpType.SET)
        resource = lib.ConfigResource("topic", TOPIC, incremental_configs=[change])
        client.incremental_alter_configs([resource])[resource].result()
        print(client.describe_configs([resource])[resource].result()["retention.ms"].value)
        client.delete_topics(["old"])["old"].result()
        for group in client.list_consumer_groups().result().valid:
            print(client.describe_consumer_groups([group.group_id])[group.group_id].result().group_id)


class KafkaPython:
    def __init__(self):
        import kafka.admin
        import kafka.coordinator.assignors.cooperative_sticky

        self.lib = kafka

    def write(self, codec):
        producer = self.lib.KafkaProducer(**OPTIONS, compression_type=None if codec == "none" else codec)
        for sent in [producer.send(TOPIC, value, key, HEADERS) for key, value in records()]:
            sent.get()
        producer.close()

    def read(self, count):
        consumer = self.lib.KafkaConsumer(TOPIC, **OPTIONS, auto_offset_reset="earliest")
        for _, message in zip(range(int(count)), consumer):
            show(0, message.offset, message.key, message.value)
        consumer.close()

    def member(self, mode, name):
        cooperative = self.lib.coordinator.assignors.cooperative_sticky.CooperativeStickyAssignor
        options = {
            "eager": {},
            "cooperative": {"partition_assignment_strategy": [cooperative]},
            "static": {"group_instance_id": name},
        }
        consumer = self.lib.KafkaConsumer(
            TOPIC, **OPTIONS, **options[mode], group_id=TOPIC, auto_offset_reset="earliest"
        )
        while running():
            for message in sum(consumer.poll(1000).values(), []):
                show(message.partition, message.offset, message.key, message.value)
        consumer.close()

    def copy(self, count):
        producer = self.lib.KafkaProducer(**OPTIONS, transactional_id=TOPIC)
        consumer = self.lib.KafkaConsumer(TOPIC, **OPTIONS, **COPIER)
        producer.init_transactions()
        for _, message in zip(range(int(count)), consumer):
            for end in producer.abort_transaction, producer.commit_transaction:
                producer.begin_transaction()
                producer.send("copy", message.value, message.key).get()
                offset = self.lib.OffsetAndMetadata(message.offset + 1, "", -1)
                producer.send_offsets_to_transaction(
                    {self.lib.TopicPartition(TOPIC, 0): offset}, consumer.group_metadata()
                )
                end()
        consumer.close()
        producer.close()

    def admin(self):
        client = self.lib.KafkaAdminClient(**OPTIONS)
        client.create_topics({TOPIC: {"num_partitions": 2, "configs": {"retention.ms": "1000000"}}})
        client.create_partitions({TOPIC: 3})
        client.alter_configs([self.lib.admin.ConfigResource("topic", TOPIC, {"retention.ms": "2000000"})])
        print(
            client.describe_configs([self.lib.admin.ConfigResource("topic", TOPIC)])["topic"][TOPIC]["retention.ms"][
                "value"
            ]
        )
        client.delete_topics(["old"])
        for group in client.list_groups():
            print(group["group_id"])
        client.close()


class Aiokafka:
    def __init__(self):
        import aiokafka.admin.config_resource

        self.lib = aiokafka

        class Provider(aiokafka.abc.AbstractTokenProvider):
            async def token(self):
                return PASSWORD

        if MECHANISM == "OAUTHBEARER":
            OPTIONS.update(sasl_oauth_token_provider=Provider())

    async def write(self, codec):
        async with self.lib.AIOKafkaProducer(
            **OPTIONS, compression_type=None if codec == "none" else codec, enable_idempotence=codec == "none"
        ) as producer:
            await asyncio.gather(*[await producer.send(TOPIC, value, key, headers=HEADERS) for key, value in records()])

    async def read(self, count):
        async with self.lib.AIOKafkaConsumer(
            TOPIC, **OPTIONS, auto_offset_reset="earliest", client_rack=RACK
        ) as consumer:
            for _ in range(int(count)):
                message = await consumer.getone()
                show(0, message.offset, message.key, message.value)

    async def member(self, mode, name):
        async with self.lib.AIOKafkaConsumer(
            TOPIC,
            **OPTIONS,
            group_id=TOPIC,
            auto_offset_reset="earliest",
            session_timeout_ms=45000,
            group_instance_id=name if mode == "static" else None,
        ) as consumer:
            while running():
                for message in sum((await consumer.getmany(timeout_ms=100)).values(), []):
                    show(message.partition, message.offset, message.key, message.value)

    async def copy(self, count):
        async with (
            self.lib.AIOKafkaProducer(**OPTIONS, transactional_id=TOPIC) as producer,
            self.lib.AIOKafkaConsumer(TOPIC, **OPTIONS, **COPIER) as consumer,
        ):
            for _ in range(int(count)):
                message = await consumer.getone()
                for end in producer.abort_transaction, producer.commit_transaction:
                    await producer.begin_transaction()
                    await producer.send_and_wait("copy", message.value, message.key)
                    await producer.send_offsets_to_transaction(
                        {self.lib.TopicPartition(TOPIC, 0): message.offset + 1}, TOPIC
                    )
                    await end()

    async def admin(self):
        lib = self.lib.admin
        client = lib.AIOKafkaAdminClient(**OPTIONS)
        await client.start()
        await client.create_topics([lib.NewTopic(TOPIC, 2, 1, topic_configs={"retention.ms": "1000000"})])
        await client.create_partitions({TOPIC: lib.NewPartitions(3)})
        resource = lib.config_resource.ConfigResource("topic", TOPIC, {"retention.ms": "2000000"})
        await client.alter_configs([resource])
        (answer,) = await client.describe_configs([resource])
        print(answer.to_object()["resources"][0]["config_entries"][0]["config_value"])
        await client.delete_topics(["old"])
        for group, *_ in await client.list_consumer_groups():
            print(group)
        await client.close()


if __name__ == "__main__":
    library = {"confluent-kafka": Confluent, "kafka-python": KafkaPython, "aiokafka": Aiokafka}[LIBRARY]()
    if coroutine := getattr(library, COMMAND)(*ARGUMENTS):
        asyncio.run(coroutine)
