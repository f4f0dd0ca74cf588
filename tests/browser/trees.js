// @ts-check
// Browser tests of /trees and its tabs: node trees.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { once } from "node:events";
import { connect } from "node:net";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, act, audit, eventually, open } from "./page.js";

const MARKUP = "<img src=x onerror=alert(1)>";

/** Sends a handshake, a `create` and `closeSession`, and waits for their replies. */
async function createZnode(/** @type {number} */ port, /** @type {string} */ path, /** @type {string} */ data) {
  const number = (/** @type {number} */ value) => Buffer.from(Int32Array.of(value).buffer).reverse();
  const sized = (/** @type {Buffer} */ bytes) => Buffer.concat([number(bytes.length), bytes]);
  const frame = (/** @type {(number | string)[]} */ ...fields) =>
    sized(Buffer.concat(fields.map((field) => (typeof field === "string" ? sized(Buffer.from(field)) : number(field)))));
  const socket = connect(port, "127.0.0.1").resume();
  socket.write(Buffer.concat([frame(0, 0, 0, 4000, 0, 0, ""), frame(1, 1, path, data, 1, 31, "world", "anyone", 0), frame(2, -11)]));
  await once(socket, "close");
  assert(socket.bytesRead > 60);
}

test("trees", BOUNDED, async (t) => {
  const { url, port, api, sh } = await dev(t, ["--only", "etcd,zookeeper,console"]);
  const { page, faults } = await open(`${url(1)}/trees`);
  const follow = (/** @type {string} */ name) => page.locator("tbody").getByRole("link", { name, exact: true }).click();
  const column = (/** @type {number} */ number) => page.locator(`tbody td:nth-child(${number})`).allTextContents();
  const put = (/** @type {string} */ value) =>
    eventually(async () => {
      const body = JSON.stringify({ key: btoa(MARKUP), value: btoa(value) });
      assert((await fetch(`http://127.0.0.1:${port + 171}/v3/kv/put`, { method: "POST", body })).ok);
    });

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
    await eventually(() => createZnode(port + 181, `/${MARKUP}`, MARKUP));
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

  await t.test("a tree gets another retention, and is deleted", async () => {
    await api("PUT", "/v1/trees/spare", {});
    await page.goto(`${url(1)}/trees`);
    const row = page.locator('tr[data-name="spare"]');
    const { command } = await act(row, "Set retention", { "Keep history for": "0" });
    await row.getByText("forever", { exact: true }).waitFor();
    assert.match(await sh(command), /forever/);
    await audit(page, "trees");
    await act(row, "Delete");
    await row.waitFor({ state: "detached" });
  });

  assert.deepEqual(faults, []);
});
