// ioredis writes through Sentinel, and prints its connection's ID after each write. failover.py sets the environment.
const { readFileSync } = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");
const Redis = require("ioredis");

const { SENTINELS, TOKEN, TIMEOUT_S, FLOTILLA_CA_FILE } = process.env;
const tls = FLOTILLA_CA_FILE ? { ca: readFileSync(FLOTILLA_CA_FILE) } : undefined;
// Its commands have no timeout, so only +switch-master takes it away from a paused node.
const store = new Redis({
  sentinels: JSON.parse(SENTINELS),
  name: "mymaster",
  password: TOKEN,
  sentinelPassword: TOKEN,
  failoverDetector: true,
  disconnectTimeout: 100,
  sentinelCommandTimeout: 1000 * Number(TIMEOUT_S),
  tls,
  sentinelTLS: tls,
  enableTLSForSentinelMode: true,
});
store.on("error", () => {});

async function main() {
  for (;;) {
    try {
      await store.incr("ioredis");
      console.log(String(await store.client("ID")));
    } catch (error) {
      console.error(`ioredis: ${error}`);
    }
    await sleep(50);
  }
}

main();
