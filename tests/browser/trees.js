// @ts-check
// Browser tests of /trees and its etcd tab: node trees.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, audit, eventually, open } from "./page.js";

const MARKUP = "<img src=x onerror=alert(1)>";

test("trees", BOUNDED, async (t) => {
  const { url, port } = await dev(t, ["--only", "etcd,console"]);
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
  });

  assert.deepEqual(faults, []);
});
