// KafkaJS with a token: KAFKA_TOKEN=... node kafkajs.cjs BROKER,BROKER. Gzip is the only codec that it has without plug-ins.
const assert = require("node:assert/strict");
const { CompressionTypes, Kafka, Partitioners, logLevel } = require("kafkajs");

const topic = "kafkajs";
const groupId = "kafkajs";

// A coordinator moves with its shard's leader. KafkaJS looks it up for each call, and leaves the retry to the application.
async function atCurrentCoordinator(call, attempts = 20) {
  try {
    return await call();
  } catch (error) {
    if (error.type !== "NOT_COORDINATOR_FOR_GROUP" || attempts === 1) throw error;
    await new Promise((resolve) => setTimeout(resolve, 250));
    return atCurrentCoordinator(call, attempts - 1);
  }
}

async function main() {
  const ssl = Boolean(process.env.FLOTILLA_CA_FILE);
  const sasl = { mechanism: "plain", username: "any", password: process.env.KAFKA_TOKEN };
  const kafka = new Kafka({ brokers: process.argv[2].split(","), ssl, sasl, logLevel: logLevel.ERROR });
  const createProducer = (options) => kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner, ...options });
  const [admin, consumer] = [kafka.admin(), kafka.consumer({ groupId, maxWaitTimeInMs: 500 })];
  const [plain, idempotent] = [createProducer(), createProducer({ idempotent: true })];
  const transactional = createProducer({ idempotent: true, maxInFlightRequests: 1, transactionalId: "kafkajs" });
  const clients = [admin, consumer, plain, idempotent, transactional];
  await Promise.all(clients.map((client) => client.connect()));

  assert.ok(await admin.createTopics({ topics: [{ topic }] }));
  await plain.send({ topic, messages: [{ value: "plain", headers: { name: "value" } }] });
  await idempotent.send({ topic, compression: CompressionTypes.GZIP, messages: [{ value: "gzip" }] });
  for (const end of ["abort", "commit"]) {
    const transaction = await transactional.transaction();
    await transaction.send({ topic, messages: [{ value: end }] });
    const topics = [{ topic, partitions: [{ partition: 0, offset: String(end.length) }] }];
    await atCurrentCoordinator(() => transaction.sendOffsets({ consumerGroupId: "kafkajs-offsets", topics }));
    await transaction[end]();
  }
  const committed = async (id) => (await admin.fetchOffsets({ groupId: id, topics: [topic] }))[0].partitions[0].offset;
  assert.equal(await committed("kafkajs-offsets"), String("commit".length));

  const messages = [];
  await consumer.subscribe({ topic, fromBeginning: true });
  await new Promise((resolve, reject) => {
    consumer.run({ eachMessage: async ({ message }) => messages.push(message) === 3 && resolve() }).catch(reject);
  });
  assert.deepEqual(messages.map(({ value }) => String(value)), ["plain", "gzip", "commit"]);
  assert.equal(String(messages[0].headers.name), "value");
  assert.equal((await admin.describeGroups([groupId])).groups[0].state, "Stable");
  await consumer.disconnect();
  assert.ok(Number(await committed(groupId)) > Number(messages[2].offset));
  await admin.deleteGroups([groupId]);
  assert.deepEqual((await admin.listGroups()).groups.map((group) => group.groupId), ["kafkajs-offsets"]);
  await Promise.all(clients.map((client) => client.disconnect()));
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
