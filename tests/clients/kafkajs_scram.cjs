// KafkaJS logs in: KAFKA_USERNAME=... KAFKA_PASSWORD=... node kafkajs_scram.cjs BROKER,BROKER TOPIC. It must see only that topic.
const assert = require("node:assert/strict");
const { Kafka, logLevel } = require("kafkajs");

async function main() {
  const ssl = Boolean(process.env.FLOTILLA_CA_FILE);
  for (const mechanism of ["scram-sha-256", "scram-sha-512"]) {
    const sasl = { mechanism, username: process.env.KAFKA_USERNAME, password: process.env.KAFKA_PASSWORD };
    const admin = new Kafka({ brokers: process.argv[2].split(","), ssl, sasl, logLevel: logLevel.ERROR }).admin();
    await admin.connect();
    assert.deepEqual(await admin.listTopics(), [process.argv[3]]);
    await admin.disconnect();
  }
}

main().catch((error) => {
  console.error(error);
  process.exit(1);
});
