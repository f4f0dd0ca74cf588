// @ts-check
// Browser tests of the pages Keys, Redis keys, Redis, and Locks and leases: node keys.js BINARY.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, act, audit, eventually, loadUntil, open, openAction } from "./page.js";
import { proxy } from "./proxy.js";

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {Awaited<ReturnType<typeof dev>>} Cluster */

const MARKUP = "<img src=x onerror=alert(1)>";
const SIXTY = Array.from({ length: 60 }, (_, index) => 100 + index);

const row = (/** @type {Page} */ page, /** @type {string} */ text) => page.getByRole("row").filter({ hasText: text });
const link = (/** @type {Page} */ page, /** @type {string} */ name) => page.locator("main").getByRole("link", { name, exact: true });
const redisPort = (/** @type {Cluster} */ cluster, node = 1) => cluster.port + 70 + node;

test("keys, locks and Redis in the console", BOUNDED, async (t) => {
  const cluster = await dev(t, ["--only", "console,redis,registry"]);
  const { page, faults } = await open(`${cluster.url(1)}/keys`);
  await t.test("a space is created, limited and deleted, and internal ones are folded away", () => spaces(page, cluster));
  await t.test("folders are paged, and a prefix or a key of any bytes is deleted", () => folders(page, cluster));
  await t.test("a key is created, edited and deleted below a proxy's prefix, and stays text", async (t) => {
    const front = await proxy(cluster.url(1));
    t.after(front.end);
    await page.goto(`${front.url}/keys`);
    await editor(page, cluster);
    assert.deepEqual(front.strays, []);
  });
  await t.test("the user's locks and leases appear and are revoked, and internal ones are folded away", () => locks(page, cluster));
  await t.test("Redis keys of every type are listed, shown in parts and deleted", () => redisKeys(page, cluster));
  await t.test("another node's Redis client and slow command appear, and the client is closed", () => redisClients(page, cluster));
  await t.test("the search finds spaces, keys and Redis keys", async () => {
    for (const [text, hit] of [["sho", "shop"], ["orders/159/b", "orders/159/b (in shop)"], ["ANNER", "banner (in shop)"], ["my:zs", "my:zset"]]) {
      await loadUntil(`${cluster.url(1)}/search?q=${text}`, link(page, hit));
    }
  });
  assert.deepEqual(faults, []);
});

/**
 * The first cell of each row, on this page and all following ones.
 * @param {Page} page
 */
async function readAllPages(page) {
  const names = [];
  for (;;) {
    await page.waitForLoadState();
    const cells = await page.locator("tbody td:first-child").allTextContents();
    assert(cells.length <= 50);
    names.push(...cells);
    if (!(await link(page, "Next").count())) return names;
    await link(page, "Next").click();
  }
}

/** @param {Page} page @param {Cluster} cluster */
async function spaces(page, { api, sh }) {
  const space = async (name = "shop") => (await api("GET", "/v1/spaces")).spaces.find((/** @type {any} */ it) => it.name === name);
  const created = await act(page, "Create space", { Name: "shop" });
  const limited = await act(row(page, "shop"), "Set limits", { "Maximum keys": 5000, "Maximum total size": "8MiB" });
  assert.deepEqual([(await space()).keys_max, (await space()).bytes_max], [5000, 8 << 20]);
  await row(page, "of 5,000").waitFor();
  await act(row(page, "shop"), "Set limits", { "Maximum keys": "none" });
  assert.deepEqual([(await space()).keys_max, (await space()).bytes_max], [null, 8 << 20]);
  const deleted = await act(row(page, "shop"), "Delete");
  assert.equal(await space(), undefined);
  await sh([created, deleted, created, limited].map(({ command }) => command).join(" && "));
  await eventually(async () => assert.equal((await space()).keys_max, 5000));

  await api("PUT", "/v1/registry/pay/a", { address: "127.0.0.1", port: 1, ttl_ms: 600_000 });
  await page.locator('details [data-name="registry"]').waitFor({ state: "attached" });
  assert.equal(await link(page, "registry").count(), 0);
  await page.getByText("Internal spaces").click();
  await audit(page, "keys-spaces");
}

/** @param {Page} page @param {Cluster} cluster */
async function folders(page, { api, sh, url }) {
  const put = (/** @type {string[]} */ keys) => api("POST", "/v1/spaces/shop/batch", { operations: keys.map((key) => ({ op: "put", key, value: "open" })) });
  const assertDeleted = (/** @type {string} */ key) => assert.rejects(api("GET", `/v1/spaces/shop/kv/${key}`), /: 404/);
  await page.goto(`${url(1)}/keys?space=shop`);
  await page.getByText("This space has no keys yet.").waitFor();
  await put(["banner", "..", "-it's/a", `${MARKUP}/a`, "orders0", ...SIXTY.flatMap((id) => [`orders/${id}/a`, `orders/${id}/b`])]);
  await api("PUT", "/v1/spaces/shop/kv/%FF%00", "binary");
  await row(page, "ff 00").waitFor();
  assert.deepEqual(await readAllPages(page), ["-it's/", "..", `${MARKUP}/`, "banner", "orders/", "orders0", "hex ff 00"]);
  assert.equal(await row(page, "..").getByRole("button").count(), 0, "a browser would resolve this key in the path");
  await audit(page, "keys-folder");

  await act(row(page, "ff 00"), "Delete");
  await assertDeleted("%FF%00");
  const { command } = await act(row(page, "-it's/"), "Delete");
  await assertDeleted("-it's/a");
  await put(["-it's/a"]);
  await sh(command);
  await assertDeleted("-it's/a");

  await link(page, "orders/").click();
  assert.deepEqual(await readAllPages(page), SIXTY.map((id) => `${id}/`));
  await link(page, "150/").click();
  await page.waitForLoadState();
  await act(page, "Delete prefix");
  await assertDeleted("orders/150/b");
  assert.equal(await api("GET", "/v1/spaces/shop/kv/orders/151/a"), "open");
}

/** @param {Page} page @param {Cluster} cluster */
async function editor(page, { api, sh }) {
  const [key, value] = ['<img src="x" onerror="alert(1)">/&amp;', '\n</textarea><script>alert(2)</script>\n"é" 船'];
  const path = `/v1/kv/${encodeURIComponent(key)}`;
  await link(page, "default").click();
  await page.waitForLoadState();
  await api("PUT", "/v1/kv/taken", "first");
  await assert.rejects(act(page, "Create key", { Key: "taken", Value: "second" }), /version/);
  const created = await act(page, "Create key", { Key: key, Value: value });
  assert.equal(await page.locator("#value").inputValue(), value);
  assert.equal(await api("GET", path), value);

  await page.locator("#value").fill("changed");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("That made version 2.").waitFor();
  await audit(page, "keys-editor");
  await api("PUT", path, "theirs");
  await assert.rejects(act(page, "Delete"), /version/);
  await page.locator("#value").fill("mine");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("theirs").waitFor();
  await page.getByRole("button", { name: "Overwrite" }).click();
  await page.getByText("That made version 4.").waitFor();
  assert.equal(await api("GET", path), "mine");

  await page.waitForLoadState();
  const deleted = await act(page, "Delete");
  await page.getByText(`Deleted: ${key}`).waitFor();
  assert.equal(await page.locator("main img, main script").count(), 0);
  await sh(created.command);
  assert.equal(await api("GET", path), value);
  const { version } = JSON.parse(await sh(`flotilla kv get --output json -- '${key}'`));
  await sh(deleted.command.replace("--version 4", `--version ${version}`));
  await assert.rejects(api("GET", path), /: 404/);
}

/** @param {Page} page @param {Cluster} cluster */
async function locks(page, { api, sh, url }) {
  await page.goto(`${url(1)}/held`);
  await page.getByText("No lock is held.").waitFor();
  const holder = sh(`flotilla lock '${MARKUP}' -- sleep 1200`).then(() => "finished", () => "lost");
  const { lease } = await api("POST", "/v1/leases?ttl=600000");
  await api("PUT", `/v1/spaces/shop/kv/session?lease=${lease}`, "ada");
  assert.deepEqual((await api("GET", `/v1/leases/${lease}?keys=5`)).keys, [{ space: "shop", key: "session" }]);
  await row(page, "session in shop").waitFor();
  assert.equal(await row(page, "in registry").count(), 0);
  await page.getByText(/^Internal leases/).click();
  await row(page, "in registry").first().waitFor();
  await audit(page, "locks");

  await act(row(page, "held").filter({ hasText: MARKUP }), "Revoke");
  assert.equal(await holder, "lost");
  const dialog = await openAction(row(page, "session in shop"), "Revoke");
  await sh(await dialog.locator("[data-command] pre").innerText());
  await eventually(() => assert.rejects(api("GET", "/v1/spaces/shop/kv/session"), /: 404/));
}

/** @param {Page} page @param {Cluster} cluster */
async function redisKeys(page, cluster) {
  const redis = (/** @type {string[]} */ ...lines) => cluster.sh(`redis-cli -p ${redisPort(cluster)} <<'END'\n${lines.join("\n")}\nEND`);
  const [items, pairs] = [SIXTY.join(" "), SIXTY.map((id) => `${id} ${id}`).join(" ")];
  await redis(
    `set "${MARKUP}" "${MARKUP}" ex 5000`, 'set "\\xff\\x00" binary', `rpush my:list ${items}`, `sadd my:set ${items}`, `hset my:hash ${pairs}`,
    `zadd my:zset ${pairs}`, "multi", ...SIXTY.map((id) => `xadd my:stream ${id} item pen`), "exec", "select 2", `mset ${pairs}`,
  );
  await page.goto(`${cluster.url(1)}/keys`);
  await link(page, "redis.2").click();
  assert.deepEqual((await readAllPages(page)).sort(), SIXTY.map(String));

  const list = `${cluster.url(1)}/keys/redis-keys`;
  for (const type of ["list", "set", "zset", "stream", "hash"]) {
    await page.goto(`${list}?type=${type}`);
    assert.deepEqual(await readAllPages(page), [`my:${type}`]);
    await row(page, `${type}60 `).getByRole("link").click();
    const names = await readAllPages(page);
    assert.deepEqual([names.length, new Set(names).size], [60, 60], type);
  }
  await audit(page, "redis-value");
  await act(page, "Delete");
  assert.equal(await redis("exists my:hash"), "0\n");
  await audit(page, "redis-keys");

  const { command } = await act(row(page, "\\xff"), "Delete");
  assert.equal(await redis('setnx "\\xff\\x00" again'), "1\n");
  assert.equal(await cluster.sh(command), "1\n");
  await page.getByLabel("Pattern").fill("<img*");
  await page.getByRole("button", { name: "Filter" }).click();
  await page.waitForURL(/img/);
  assert.deepEqual(await readAllPages(page), [MARKUP]);
  await row(page, "1h").getByRole("link").click();
  await eventually(async () => assert.equal(await page.getByRole("region", { name: "Value" }).textContent(), MARKUP));

  assert.equal((await page.goto(`${list}?db=9&key=absent`))?.status(), 404);
  await assert.rejects(cluster.api("POST", "/v1/redis/delete-key", { db: 9, key: "absent" }), /: 404/);
  assert.doesNotMatch(JSON.stringify(await cluster.api("GET", "/v1/spaces")), /redis\.9/);
}

/** @param {Page} page @param {Cluster} cluster */
async function redisClients(page, cluster) {
  await page.goto(`${cluster.url(1)}/redis`);
  assert.equal(await cluster.sh(`${await page.locator("main .copyable pre").innerText()} ping`), "PONG\n");
  const socket = connect(redisPort(cluster, 2), "127.0.0.1").resume();
  const closed = once(socket, "close");
  const commands = ["config set slowlog-log-slower-than 0", "client setname <b>mailer", "auth default hunter2", `set slow "${MARKUP}"`, "blpop mail 0"];
  socket.write(`${commands.join("\r\n")}\r\n`);
  await row(page, `set slow ${MARKUP}`).waitFor();
  await row(page, "node 2").getByRole("img", { name: "5 commands in the last minute" }).waitFor();
  assert.doesNotMatch(await page.content(), /hunter2/);
  await audit(page, "redis");

  const { command } = await act(row(page, "<b>mailer").filter({ hasText: "blocked" }), "Close client");
  await closed;
  assert.equal(await cluster.sh(command), "0\n");
  await assert.rejects(cluster.api("DELETE", `/v1/redis/clients/${command.split(" ").pop()}`), /: 404/);
}
