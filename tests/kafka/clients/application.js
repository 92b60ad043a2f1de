// The application of README.md with KafkaJS. Without add-ons it has only gzip.
const fs = require("fs");
const { Kafka, CompressionTypes, ConfigResourceTypes, logLevel } = require("kafkajs");

const [, server, command, topic, argument] = process.argv.slice(2);
const { MECHANISM, PASSWORD } = process.env;
const kafka = new Kafka({
  brokers: [server],
  sasl: MECHANISM && { mechanism: MECHANISM.toLowerCase(), username: "admin", password: PASSWORD },
  logLevel: logLevel.WARN,
  logCreator: () => ({ log }) => console.error(log),
});

async function consume(groupId, after) {
  const consumer = kafka.consumer({ groupId, maxWaitTimeInMs: 500 });
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({
    eachMessage: async ({ partition, message }) => {
      fs.writeSync(1, `${partition} ${message.offset} ${message.key} ${message.value}\n`);
      after();
    },
  });
  return consumer;
}

const commands = {
  async write() {
    const producer = kafka.producer({ idempotent: argument === "none" });
    const messages = fs.readFileSync(0, "ascii").trim().split("\n").map((line) => line.split(" "))
      .map(([key, value]) => ({ key, value, headers: { name: "value" } }));
    await producer.connect();
    await producer.send({ topic, messages, compression: { none: CompressionTypes.None, gzip: CompressionTypes.GZIP }[argument] });
    await producer.disconnect();
  },

  async read() {
    let left = Number(argument);
    await consume(`reader-${process.pid}`, () => --left || process.exit(0)); // KafkaJS reads only in groups
  },

  async member() {
    const consumer = await consume(topic, () => {});
    process.stdin.on("end", () => consumer.disconnect()).resume();
  },

  async copy() {
    const producer = kafka.producer({ transactionalId: topic, maxInFlightRequests: 1, idempotent: true });
    const consumer = kafka.consumer({ groupId: topic, maxWaitTimeInMs: 500 });
    let left = Number(argument);
    await producer.connect();
    await consumer.subscribe({ topic, fromBeginning: true });
    await consumer.run({
      autoCommit: false,
      eachMessage: async ({ partition, message: { key, value, offset } }) => {
        for (const end of ["abort", "commit"]) {
          const transaction = await producer.transaction();
          await transaction.send({ topic: "copy", messages: [{ key, value }] });
          await transaction.sendOffsets({ consumerGroupId: topic, topics: [{ topic, partitions: [{ partition, offset: `${Number(offset) + 1}` }] }] });
          await transaction[end]();
        }
        --left || process.exit(0);
      },
    });
  },

  async admin() {
    const admin = kafka.admin();
    const resource = { type: ConfigResourceTypes.TOPIC, name: topic };
    const retention = (value) => [{ name: "retention.ms", value }];
    await admin.connect();
    await admin.createTopics({ topics: [{ topic, numPartitions: 2, configEntries: retention("1000000") }] });
    await admin.createPartitions({ topicPartitions: [{ topic, count: 3 }] });
    await admin.alterConfigs({ resources: [{ ...resource, configEntries: retention("2000000") }] });
    const { resources } = await admin.describeConfigs({ resources: [{ ...resource, configNames: ["retention.ms"] }] });
    console.log(resources[0].configEntries[0].configValue);
    await admin.deleteTopics({ topics: ["old"] });
    (await admin.listGroups()).groups.forEach((group) => console.log(group.groupId));
    await admin.disconnect();
  },
};

commands[command]();
