// @ts-check
// Browser tests of the console: node console.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.
//
// Every wait is for a visible condition. The only timeout ends a hung test.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dev, servers } from "./cluster.js";
import { HANGS_MS, open } from "./page.js";
import { PREFIX, proxy } from "./proxy.js";

/** @typedef {import("playwright-core").Page} Page */

/**
 * The node that leads group 1, as the table of the overview shows it.
 * @param {Page} page
 * @param {number} [butNot]
 * @returns {Promise<number>}
 */
async function leader(page, butNot) {
  const shown = await page.waitForFunction((butNot) => {
    const cell = document.querySelector('[data-moves="leader-1"]')?.closest("td");
    return cell && cell.cellIndex !== butNot && cell.cellIndex;
  }, butNot);
  return Number(await shown.jsonValue());
}

test("an election is seen after a node is stopped by its button, and writes go on", { timeout: HANGS_MS }, async (t) => {
  const cluster = await dev(t);
  const first = await open(cluster.url(1));
  const old = await leader(first.page);
  // The page must not navigate.
  const { page, faults } = await open(cluster.url((old % 3) + 1));
  await leader(page);

  await page.getByRole("button", { name: `Stop node ${old}` }).click();
  await page.getByRole("heading", { name: `Node ${old} is stopped. All groups serve.` }).waitFor();
  const next = await leader(page, old);
  await page.getByText(new RegExp(`Node ${next} leads group 1, in term \\d+`)).waitFor();

  const writes = async () => Number((await page.getByText(/^[\d,]+ writes/).innerText()).replace(/ .*|,/g, ""));
  const written = await writes();
  while ((await writes()) <= written) await page.waitForTimeout(50);

  await page.getByRole("button", { name: `Start node ${old}` }).click();
  await page.getByRole("heading", { name: "All groups serve.", exact: true }).waitFor();

  await t.test("a key is written, read and deleted, and markup in it stays text", () => keys(page));
  await t.test("all of it works below a proxy's path prefix", (t) => belowPrefix(t, cluster.url((old % 3) + 1)));
  await t.test("the whole menu is in sight on screens of any width", () => menu(page));
  assert.deepEqual(faults, []);
});

/**
 * @param {import("node:test").TestContext} t
 * @param {string} node
 */
async function belowPrefix(t, node) {
  const front = await proxy(node);
  t.after(front.end);
  const { page, faults } = await open(`${front.url}/sign-in?to=/shards`);
  await page.getByLabel("Token").fill("any");
  await page.getByRole("button", { name: "Sign in" }).click();
  await page.getByRole("heading", { name: /shards in/ }).waitFor();
  await keys(page);
  const pages = await page.locator("nav a").evaluateAll((links) => links.map((link) => /** @type {HTMLAnchorElement} */ (link).href));
  for (const url of pages) {
    await page.goto(url);
    if (url.endsWith("/chat")) continue;
    await page.waitForFunction(() => document.querySelector("#through.live"));
    const targets = await page.evaluate(() =>
      [...document.querySelectorAll("[href], [action]")].map((element) => new URL(element.getAttribute("href") ?? element.getAttribute("action") ?? "", location.href).href),
    );
    assert.deepEqual(targets.filter((target) => target.startsWith(new URL(url).origin) && !target.includes(`${PREFIX}/`)), [], url);
  }
  assert.deepEqual([front.strays, faults], [[], []]);
  await page.close();
}

/** @param {Page} page */
async function menu(page) {
  for (const width of [1440, 1100, 800, 390]) {
    await page.setViewportSize({ width, height: 800 });
    const outside = await page.evaluate(() => {
      const { clientWidth, scrollWidth } = document.documentElement;
      const links = [...document.querySelectorAll("header a")].filter((link) => link.getBoundingClientRect().right > clientWidth);
      return { links: links.map((link) => link.textContent), px: scrollWidth - clientWidth };
    });
    assert.deepEqual(outside, { links: [], px: 0 }, `${width} px`);
  }
}

/** @param {Page} page */
async function keys(page) {
  const key = '<img src="x" onerror="alert(1)">/&amp;';
  const value = '\n</textarea><script>alert(2)</script>\n"é" 船';
  await page.getByRole("link", { name: "Keys", exact: true }).click();
  await page.getByText("Add a key").click();
  await page.getByLabel("Key", { exact: true }).fill(key);
  await page.getByRole("button", { name: "Go on to its value" }).click();
  await page.getByLabel("Value").fill(value);
  await page.getByRole("button", { name: "Create" }).click();
  await page.getByText("That made version 1.").waitFor();
  assert.equal(await page.getByLabel("Value").inputValue(), value);

  const stored = new URL(`../v1/kv/${encodeURIComponent(key)}`, page.url());
  const answer = await page.request.get(stored.href);
  assert.equal(await answer.text(), value);

  await page.getByLabel("Value").fill("changed");
  await page.getByRole("button", { name: "Save" }).click();
  await page.getByText("That made version 2.").waitFor();

  await page.getByRole("link", { name: "Keys", exact: true }).first().click();
  await page.getByRole("row", { name: `${key} changed` }).getByRole("link").click();
  await page.getByText("Delete …").click();
  await page.getByRole("button", { name: "Delete", exact: true }).click();
  await page.getByText(`Deleted: ${key}`).waitFor();
  assert.equal(await page.getByRole("link", { name: key }).count(), 0);
  assert.equal(await page.locator("main img, main script").count(), 0);
}

test("a page goes on at another node when its own is killed", { timeout: HANGS_MS }, async (t) => {
  const cluster = await servers(t);
  const { page, faults } = await open(`${cluster.url(1)}/shards`);
  await page.getByText("node 1 of").waitFor();
  await page.waitForFunction(() => document.querySelector("#through.live"));

  await cluster.kill(1);
  await page.getByText("Node 1 does not answer.").waitFor();
  await page.getByText(/Node 1 stopped answering\. This is the same page at node [23]\./).waitFor();
  assert.match(page.url(), /\/shards$/);
  assert.notEqual(new URL(page.url()).origin, cluster.url(1));
  await page.getByRole("heading", { name: /shards in/ }).waitFor();
  assert.deepEqual(faults, []);
});
