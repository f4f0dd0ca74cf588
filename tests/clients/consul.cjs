// @ts-check
// npm's client for Consul registers, passes a check, waits, asks and locks: node consul.cjs PORT
"use strict";
const assert = require("node:assert/strict");
const Consul = require("consul");

const { FLOTILLA_CA_FILE, FLOTILLA_TOKEN } = process.env;
const login = FLOTILLA_CA_FILE ? { secure: true, defaults: { token: FLOTILLA_TOKEN } } : {};
const consul = new Consul({ host: "127.0.0.1", port: Number(process.argv[2]), ...login });

/**
 * Returns the first watch result that matches the predicate.
 * @param {object} watched
 * @param {(update: any) => boolean} matches
 */
async function first(watched, matches) {
  const watch = consul.watch(watched);
  const update = await new Promise((resolve, reject) => {
    watch.on("change", (/** @type {any} */ update) => matches(update) && resolve(update));
    watch.on("error", reject);
  });
  watch.end();
  return update;
}

async function main() {
  await consul.agent.service.register({ name: "shop", id: "shop-1", port: 80, tags: ["v2"], check: { ttl: "10s" } });
  const found = first({ method: consul.health.service, options: { service: "shop", passing: true } }, (update) => update.length);
  await consul.agent.check.pass("service:shop-1");
  const [{ Service, Checks }] = await found;
  assert.deepEqual([Service.ID, Service.Port, Service.Address, Service.Tags], ["shop-1", 80, "127.0.0.1", ["v2"]]);
  assert(Checks.every((/** @type {any} */ check) => check.Status === "passing"));
  assert.deepEqual((await consul.catalog.service.list()).shop, ["v2"]);

  const [holder, other] = [await consul.session.create({ ttl: "15s", lockdelay: "1s" }), await consul.session.create()];
  assert.equal(await consul.kv.set({ key: "lock", value: "a", acquire: holder.ID }), true);
  assert(!(await consul.kv.set({ key: "lock", value: "b", acquire: other.ID })));
  const free = first({ method: consul.kv.get, options: { key: "lock" } }, (update) => update && !update.Session);
  const destroying = performance.now();
  await consul.session.destroy(holder.ID);
  assert.equal((await free).Value, "a");
  while (!(await consul.kv.set({ key: "lock", value: "b", acquire: other.ID }))) {
    await new Promise((resolve) => setTimeout(resolve, 100));
  }
  assert(performance.now() - destroying >= 1000, "the lock was acquired within its delay");
  await consul.session.destroy(other.ID);
  await consul.kv.del("lock");
  await consul.agent.service.deregister("shop-1");
  assert.deepEqual(await consul.health.service("shop"), []);
}

main().then(
  () => process.exit(0),
  (error) => {
    console.error("npm's client for Consul:", error);
    process.exit(1);
  },
);
