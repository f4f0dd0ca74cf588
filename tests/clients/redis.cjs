// Redis clients for Node.js with their default settings: node redis.cjs URL

const assert = require("node:assert/strict");
const { createClient } = require("redis");
const IoRedis = require("ioredis");

const url = process.argv[2];

async function main() {
  const redis = createClient({ url });
  redis.on("error", (error) => assert.fail(error));
  await redis.connect();
  await redis.set("node-redis", "hello");
  assert.equal(await redis.get("node-redis"), "hello");
  assert.deepEqual(await redis.multi().incr("count").incr("count").exec(), [1, 2]);
  assert.equal(await redis.hSet("hash", { a: "1", b: "2" }), 2);
  assert.deepEqual({ ...(await redis.hGetAll("hash")) }, { a: "1", b: "2" });

  const ioredis = new IoRedis(url);
  await ioredis.set("ioredis", "hello");
  assert.equal(await ioredis.get("ioredis"), "hello");
  const received = new Promise((resolve) => redis.duplicate().connect().then((subscriber) => subscriber.subscribe("news", resolve).then(() => ioredis.publish("news", "hi"))));
  assert.equal(await received, "hi");
  assert.equal(await ioredis.zadd("zset", 1, "a", 2, "b"), 2);
  assert.deepEqual(await ioredis.zrange("zset", 0, -1, "WITHSCORES"), ["a", "1", "b", "2"]);
  await ioredis.del("node-redis", "ioredis", "count", "hash", "zset");
  console.log("node-redis and ioredis: passed");
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
