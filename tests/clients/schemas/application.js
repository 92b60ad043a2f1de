// The application of ../test_schema_clients.py with KafkaJS and its client of the registry.
const readline = require("readline");
const { Kafka, Partitioners, logLevel } = require("kafkajs");
const { SchemaRegistry } = require("@kafkajs/confluent-schema-registry");

const kafka = new Kafka({ brokers: process.argv[2].split(","), logLevel: logLevel.NOTHING, retry: { retries: 20 } });
const registry = new SchemaRegistry({ host: process.argv[3] });
const producer = kafka.producer({ idempotent: true, createPartitioner: Partitioners.DefaultPartitioner });
const HEADER_BYTES = 5;

async function write({ topic, type, schema, referenceName, referenceSubject, referenceSchema, value }) {
    await registry.register({ type, schema: referenceSchema }, { subject: referenceSubject });
    const references = [{ name: referenceName, subject: referenceSubject, version: 1 }];
    const { id } = await registry.register({ type, schema, references }, { subject: `${topic}-value` });

    let data = await registry.encode(id, value);
    if (type === "PROTOBUF") {
        // This library reads the index of the message, which the others need, but does not write it.
        data = Buffer.concat([data.subarray(0, HEADER_BYTES), Buffer.of(0), data.subarray(HEADER_BYTES)]);
    }
    await producer.send({ topic, messages: [{ value: data }] });
    return null;
}

async function read({ topic, count }) {
    const consumer = kafka.consumer({ groupId: `${topic}-${count}`, maxWaitTimeInMs: 100 });
    const records = new Map(); // a consumer that restarts reads some again
    await consumer.subscribe({ topic, fromBeginning: true });

    await new Promise((resolve, reject) => {
        const eachMessage = async ({ partition, message }) => {
            if (records.set(`${partition}-${message.offset}`, message.value).size === count) resolve();
        };
        consumer.run({ eachMessage }).catch(reject);
    });
    await consumer.disconnect();
    return Promise.all([...records.values()].map((data) => registry.decode(data)));
}

async function main() {
    await producer.connect();
    for await (const line of readline.createInterface({ input: process.stdin })) {
        const command = JSON.parse(line);
        console.log(JSON.stringify(await (command.value ? write(command) : read(command))));
    }
    await producer.disconnect();
}

main();
