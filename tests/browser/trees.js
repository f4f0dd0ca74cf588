// @ts-check
// Browser tests of /trees and its tabs: node trees.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { connect } from "node:net";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, act, audit, eventually, open, openAction } from "./page.js";

const MARKUP = "<img src=x onerror=alert(1)>";

/** @typedef {(number | string)[]} ZooKeeperRequest Its opcode and its fields. */

const EPHEMERAL = 1;
const EPHEMERAL_SEQUENTIAL = 3;

/** @returns {ZooKeeperRequest} */
const create = (/** @type {string} */ path, data = "", flags = 0) => [1, path, data, 1, 31, "world", "anyone", flags];

/** Opens a session, sends the requests and waits for their replies. Pings keep the session until its socket closes. */
async function openSession(/** @type {number} */ port, /** @type {ZooKeeperRequest[]} */ requests) {
  const number = (/** @type {number} */ value) => Buffer.from(Int32Array.of(value).buffer).reverse();
  const sized = (/** @type {Buffer} */ bytes) => Buffer.concat([number(bytes.length), bytes]);
  const frame = (/** @type {(number | string)[]} */ ...fields) =>
    sized(Buffer.concat(fields.map((field) => (typeof field === "string" ? sized(Buffer.from(field)) : number(field)))));
  const socket = connect(port, "127.0.0.1").unref();
  const pings = setInterval(() => socket.write(frame(-2, 11)), 5000).unref();
  socket.on("close", () => clearInterval(pings));
  socket.write(Buffer.concat([frame(0, 0, 0, 40000, 0, 0, ""), ...requests.map((fields, index) => frame(index + 1, ...fields))]));
  let input = Buffer.alloc(0);
  await new Promise((resolve, reject) => {
    socket.on("error", reject).on("close", () => reject(new Error("the node closed the connection")));
    socket.on("data", (bytes) => {
      input = Buffer.concat([input, Buffer.from(bytes)]);
      while (input.length >= 4 && input.length >= 4 + input.readInt32BE()) {
        if (input.readInt32BE(4) === requests.length) resolve(undefined);
        input = input.subarray(4 + input.readInt32BE());
      }
    });
  });
  return socket;
}

test("trees", BOUNDED, async (t) => {
  const { url, port, api, sh } = await dev(t, ["--only", "etcd,zookeeper,console"]);
  const { page, faults } = await open(`${url(1)}/trees`);
  const follow = (/** @type {string} */ name) => page.locator("tbody").getByRole("link", { name, exact: true }).click();
  const column = (/** @type {number} */ number) => page.locator(`tbody td:nth-child(${number})`).allTextContents();
  const choose = (/** @type {string} */ name) => page.locator("main").getByRole("link", { name, exact: true }).click();
  const expectColumn = (/** @type {number} */ number, /** @type {string[]} */ cells) =>
    eventually(async () => assert.deepEqual(await column(number), cells));
  const etcd = (/** @type {string} */ path, /** @type {object} */ request) =>
    eventually(async () => assert((await fetch(`http://127.0.0.1:${port + 171}/v3/${path}`, { method: "POST", body: JSON.stringify(request) })).ok));
  const put = (/** @type {string} */ value, key = MARKUP, lease = 0) => etcd("kv/put", { key: btoa(key), value: btoa(value), lease });

  await t.test("a tree leads to its keys at any revision, and a key to its versions, all as text", async () => {
    await put("first");
    await put(MARKUP);
    await follow("etcd");
    await eventually(async () => assert.deepEqual(await column(1), [MARKUP]));
    assert.deepEqual(await column(2), [MARKUP]);
    await audit(page, "trees-keys");
    await page.getByLabel("Revision").fill("2");
    await page.keyboard.press("Enter");
    await page.getByText("Keys at revision 2.").waitFor();
    await follow(MARKUP);
    await eventually(async () => assert.deepEqual([...new Set(await column(1))], [MARKUP, "first"]));
    await audit(page, "trees-versions");
  });

  await t.test("the etcd tab lists each node's endpoint", async () => {
    await page.goto(`${url(2)}/trees/etcd`);
    await eventually(async () => assert.deepEqual(await column(2), [171, 172, 173].map((above) => `127.0.0.1:${port + above}`)));
    await audit(page, "etcd");
    await page.getByRole("link", { name: "Browse keys" }).press("Enter");
    await page.getByText("Keys at revision").waitFor();
  });

  await t.test("the ZooKeeper tab browses the znodes, with names and data as text", async () => {
    await eventually(() => openSession(port + 181, [create(`/${MARKUP}`, MARKUP)]));
    await page.goto(`${url(2)}/trees/zookeeper`);
    assert.deepEqual(await column(1), [MARKUP, "zookeeper"]);
    await audit(page, "zookeeper");
    await follow(MARKUP);
    assert.equal(await page.locator("main pre").textContent(), MARKUP);
    await audit(page, "zookeeper-znode");
    await page.getByLabel("Path").fill("/zookeeper");
    await page.keyboard.press("Enter");
    await eventually(async () => assert.deepEqual(await column(1), ["config", "quota"]));
  });

  await t.test("an election shows its leader and then its waiters by age, and leads to their leases", async () => {
    for (let lease = 0x43; lease >= 0x10; lease--) {
      await etcd("lease/grant", { ID: lease, TTL: 600 });
      await put(`\xff${MARKUP}`, `\xfe${MARKUP}/${lease.toString(16)}`, lease);
    }
    await page.goto(`${url(2)}/trees/etcd`);
    await choose("Locks and elections");
    await eventually(async () => assert.deepEqual(await page.locator("tbody td").allTextContents(), [`\\xfe${MARKUP}`, "43", `\\xff${MARKUP}`, "51"]));
    await follow(`\\xfe${MARKUP}`);
    await expectColumn(1, ["holds", ...Array(49).fill("waits")]);
    await choose("Next page");
    await expectColumn(1, ["waits", "waits"]);
    await audit(page, "trees-lock");
    await follow("10");
    await expectColumn(1, [`\\xfe${MARKUP}/10`]);
    await audit(page, "trees-lease");
  });

  await t.test("leases and folders have pages", async () => {
    await page.goto(`${url(2)}/trees/tree/etcd/leases`);
    await choose("Next page");
    await expectColumn(1, ["42", "43"]);
    await page.goto(`${url(2)}/trees/tree/etcd`);
    await choose("Folders");
    await expectColumn(1, [MARKUP, `\\xfe${MARKUP}/`]);
    await follow(`\\xfe${MARKUP}/`);
    await choose("Next page");
    await expectColumn(1, ["42", "43"]);
  });

  await t.test("any node shows who holds a ZooKeeper lock, and the sessions of its waiters", async () => {
    const claim = (/** @type {string} */ name) => create(`/${MARKUP}/${name}`, MARKUP, EPHEMERAL_SEQUENTIAL);
    const holder = await openSession(port + 181, [[100, 0, "digest", `${MARKUP}:secret`], claim("f__lock__")]);
    await openSession(port + 183, Array(51).fill(claim("_c_a-lock-")));
    await page.goto(`${url(2)}/trees/zookeeper`);
    await choose("Locks and elections");
    await expectColumn(4, [`127.0.0.1:${holder.localPort}`]);
    await expectColumn(6, [`digest:${MARKUP}`]);
    await follow(`/${MARKUP}`);
    await expectColumn(1, ["holds", ...Array(49).fill("waits")]);
    await choose("Next page");
    await expectColumn(6, ["3", "3"]);
    await audit(page, "zookeeper-lock");
    await page.getByRole("link", { name: /^0x/ }).first().click();
    await choose("Next page");
    await follow(`/${MARKUP}/_c_a-lock-0000000051`);
    await expectColumn(3, ["3"]);
    await choose("Sessions");
    await page.getByRole("cell", { name: `127.0.0.1:${holder.localPort}` }).waitFor();
    await audit(page, "zookeeper-sessions");
  });

  await t.test("a deleted znode keeps its history", async () => {
    await api("PUT", "/v1/trees/zookeeper", { retention_ms: 0 });
    await openSession(port + 181, [create("/gone", "first\0"), [5, "/gone", MARKUP, -1], [2, "/gone", -1]]);
    await page.goto(`${url(2)}/trees/zookeeper?path=/gone`);
    await choose("History");
    await expectColumn(2, ["deleted", MARKUP, "first\\u0000"]);
    await audit(page, "zookeeper-history");
    await page.getByRole("link", { name: /^0x/ }).nth(1).click();
    await page.locator("main pre").filter({ hasText: MARKUP }).waitFor();
    await choose("gone");
    await page.getByText("This znode was deleted.").waitFor();
  });

  await t.test("a semaphore leads to its waiters", async () => {
    const claims = [create(`/pool/${"a".repeat(32)}`, "holder", EPHEMERAL), create("/pool-__lock__/b__lock__", "waiter", EPHEMERAL_SEQUENTIAL)];
    await openSession(port + 181, [create("/pool"), create("/pool-__lock__"), ...claims]);
    await page.goto(`${url(2)}/trees/zookeeper/lock?path=/pool`);
    await expectColumn(3, ["holder"]);
    await choose("/pool-__lock__");
    await expectColumn(3, ["waiter"]);
  });

  await t.test("long names and binary values fit the window, and a typed path may end in a slash", async () => {
    const [name, value] = ["long".repeat(100), "\0".repeat(5000)];
    await put(value, name);
    await openSession(port + 181, [create("/wide"), create(`/wide/${name}`, value)]);
    for (const listing of ["tree/etcd?prefix=long", "zookeeper?path=wide/"]) {
      await page.goto(`${url(2)}/trees/${listing}`);
      assert(await page.locator("main .wide").evaluate((table) => table.scrollWidth <= table.clientWidth), listing);
      await follow(name);
      assert.equal(await page.locator("main pre").textContent(), "\\u0000".repeat(5000));
      assert(await page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), listing);
    }
  });

  await t.test("a tree gets another retention, and is deleted", async () => {
    await api("PUT", "/v1/trees/spare", {});
    await page.goto(`${url(1)}/trees`);
    const row = page.locator('tr[data-name="spare"]');
    const { command } = await act(row, "Set retention", { "Keep history for": "0" });
    await row.getByText("forever", { exact: true }).waitFor();
    assert.match(await sh(command), /forever/);

    const dialog = await openAction(row, "Set retention");
    await dialog.getByLabel("Keep history for").fill("2h");
    await dialog.getByRole("button", { name: "Set retention" }).click();
    await dialog.getByText("discards the history of the tree spare").waitFor();
    assert.equal((await api("GET", "/v1/trees/spare")).retention_ms, 0);
    await dialog.getByRole("button", { name: "Accept the loss" }).click();
    await dialog.waitFor({ state: "hidden" });
    assert.equal((await api("GET", "/v1/trees/spare")).retention_ms, 7_200_000);
    await audit(page, "trees");
    await act(row, "Delete");
    await row.waitFor({ state: "detached" });
  });

  assert.deepEqual(faults, []);
});
