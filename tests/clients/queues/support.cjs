// What the Node.js tests of job queues share.

const assert = require("node:assert/strict");
const { setTimeout: sleep } = require("node:timers/promises");

// Only ends a test that hangs.
const TIMEOUT_MS = 120_000;

exports.ports = process.argv.slice(2).map(Number);

const { FLOTILLA_CA_FILE, FLOTILLA_TOKEN: password = "x" } = process.env;
exports.url = (port) => `${FLOTILLA_CA_FILE ? "rediss" : "redis"}://default:${password}@127.0.0.1:${port}`;
exports.ioredisOptions = (port) => ({ host: "127.0.0.1", port, username: "default", password, tls: FLOTILLA_CA_FILE && {} });

exports.range = (count) => [...Array(count).keys()];

exports.waitFor = async (what, condition) => {
  const deadline = Date.now() + TIMEOUT_MS;
  while (!(await condition())) {
    assert(Date.now() < deadline, `timed out waiting until ${what}`);
    await sleep(50);
  }
};

const fail = (error) => {
  console.error(error);
  process.exit(1);
};

// These clients report a refused command as an event, and keep running.
exports.failOnError = (emitter) => emitter.on("error", fail);

exports.run = (name, test) => {
  setTimeout(() => fail(`${name} hangs`), 2 * TIMEOUT_MS);
  test().then(() => {
    console.log(`${name}: passed`);
    process.exit(0);
  }, fail);
};
