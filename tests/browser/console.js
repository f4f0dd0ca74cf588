// @ts-check
// Browser tests of the console: node console.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.
//
// Every wait is for a visible condition. The only timeout ends a hung test.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dev, servers } from "./cluster.js";
import { BOUNDED, act, allowFailover, audit, eventually, loadUntil, open } from "./page.js";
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

/**
 * Uses the keyboard, because the button moves whenever a problem appears above it. A busy form ignores input.
 * @param {Page} page
 * @param {string} name
 */
async function pressNodeButton(page, name) {
  await page.locator("form:not([aria-busy])").getByRole("button", { name }).press("Enter");
}

test("an election is seen after a node is stopped by its button, and writes go on", BOUNDED, async (t) => {
  const cluster = await dev(t);
  const { page, faults } = await open(cluster.url(1));
  // The page's node must survive, and must itself have seen the old leader. The balancer may move the leadership meanwhile.
  let own = 1;
  let old = await leader(page);
  while (old === own) {
    own = (own % 3) + 1;
    await page.goto(cluster.url(own));
    old = await leader(page);
  }

  await pressNodeButton(page, `Stop node ${old}`);
  await eventually(async () => {
    const next = await leader(page, old);
    assert.match(await page.locator(".moments").innerText(), new RegExp(`Node ${next} leads group 1, in term \\d+`));
  });
  await page.getByRole("heading", { name: `Node ${old} is stopped. All groups serve.` }).waitFor();

  const writes = async () => Number((await page.getByText(/^[\d,]+ writes/).innerText()).replace(/ .*|,/g, ""));
  const written = await writes();
  await eventually(async () => assert((await writes()) > written));

  const finding = page.getByRole("listitem").filter({ hasText: `no answer from n${old}` }).first();
  await finding.getByText("start it with the directory that it had").waitFor();
  await page.getByText("2 replicas", { exact: true }).waitFor();

  await pressNodeButton(page, `Start node ${old}`);
  // On a busy machine, doctor may warn of slow syncs, and a check may time out.
  await page.getByRole("heading", { name: /^(\d+ (problems?|checks? failed)\. )?All groups serve\./ }).waitFor();
  await finding.waitFor({ state: "detached" });
  await audit(page, "overview");

  await t.test("all of it works below a proxy's path prefix", (t) => belowPrefix(t, cluster.url(own)));
  await t.test("a group is added", () => addGroup(page, cluster.url(old)));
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
  const pages = await page.locator("nav a").evaluateAll((links) => links.map((link) => /** @type {HTMLAnchorElement} */ (link).href));
  await page.context().close();
  const linked = new Set();
  // Each gets its own tab: after an election an error page reloads itself, which would abort a navigation to the next.
  for (const url of pages) {
    const tab = await open(url);
    if (!url.endsWith("/chat")) {
      await tab.page.locator("#through.live").waitFor({ state: "attached" });
      const targets = await eventually(() => tab.page.evaluate(linkTargets));
      assert.deepEqual(targets.filter((target) => target.startsWith(new URL(url).origin) && !target.includes(`${PREFIX}/`)), [], url);
      const links = await eventually(() => tab.page.evaluate(() => [...document.links].map((link) => link.href.split("#")[0])));
      links.filter((link) => link.startsWith(front.url)).forEach((link) => linked.add(link));
    }
    faults.push(...tab.faults);
    await tab.page.context().close();
  }
  assert.ok(linked.size > pages.length, `only ${linked.size} links were found`);
  // The etcd page links to its tree, which the endpoint creates only for its first client.
  const create = { method: "PUT", headers: { "content-type": "application/json" }, body: "{}" };
  await eventually(async () => assert.ok((await fetch(`${node}/v1/trees/etcd`, create)).ok));
  const missing = [];
  for (const link of linked) {
    const response = await fetch(link);
    await response.body?.cancel();
    if (response.status === 404) missing.push(link);
  }
  assert.deepEqual([missing, front.strays, faults], [[], [], []]);
}

/** Runs in the page. */
function linkTargets() {
  const elements = [...document.querySelectorAll("[href], [action]")];
  return elements.map((element) => new URL(element.getAttribute("href") ?? element.getAttribute("action") ?? "", location.href).href);
}

/**
 * @param {Page} page
 * @param {string} node
 */
async function addGroup(page, node) {
  await page.goto(`${node}/shards`);
  await act(page, "Add a group");
  await page.getByRole("heading", { name: "group 2 serving" }).waitFor();
  await eventually(async () => assert.equal((await (await fetch(`${node}/v1/cluster/map`)).json()).groups.length, 2));
  await audit(page, "shards");
}

/**
 * @param {Page} page
 * @param {string} node the only one that runs
 */
async function withoutQuorum(page, node) {
  await page.goto(node);
  await page.getByRole("heading", { name: "Group 1 has no leader." }).waitFor();
  const problems = page.getByRole("region", { name: "Problems" });
  await problems.getByText("not served: g0, g1").waitFor();
  await problems.getByText(/^Could not check .*Topics/).first().waitFor();
  await audit(page, "overview-no-quorum");

  await page.goto(`${node}/log?level=warn`);
  assert.match(page.url(), /\/logs\/log\?level=warn$/);
  await page.getByRole("log").getByText("warn", { exact: true }).first().waitFor();
  await audit(page, "node-log");
}

test("a page goes on at another node when its own is killed", BOUNDED, async (t) => {
  const cluster = await servers(t, () => ["--set", "services.logs.enabled=false", "--set", "services.metrics.enabled=false"]);
  const { page, faults } = await open(`${cluster.url(1)}/shards`);
  // A page may contact only the nodes that were known when it was rendered.
  await loadUntil(page.url(), page.getByText("node 1 of"));
  await page.waitForFunction(() => document.querySelector("#through.live"));

  await cluster.kill(1);
  await page.locator("#notice").getByText("Node 1 does not answer").waitFor();
  await allowFailover(page);
  await page.getByText(/Node 1 stopped answering\. This is the same page at node [23]\./).waitFor();
  await page.waitForURL(/\/shards$/);
  assert.notEqual(new URL(page.url()).origin, cluster.url(1));
  await page.getByRole("heading", { name: /shards in/ }).waitFor();

  await t.test("Overview says that no metrics are stored", async () => {
    await page.goto(cluster.url(3));
    await page.getByText("the metrics service does not run").waitFor();
  });
  // Node 3 must have read the map before the quorum is lost.
  await leader(page, 1);
  await cluster.kill(2);
  await t.test("Overview and the node log work without a quorum", () => withoutQuorum(page, cluster.url(3)));
  assert.deepEqual(faults, []);
});
