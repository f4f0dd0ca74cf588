// @ts-check
// Browser tests of /graphs: node graphs.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, audit, open } from "./page.js";

const DAY_MS = 86_400_000;
const RANGE_MS = 15 * 60_000;
const HOSTILE = "<img src=x onerror=alert(1)>";

/**
 * Ten minutes of two queues, with a gap, and one sample from yesterday for each of those minutes.
 * @param {number} now
 */
function exposition(now) {
  const lines = [1, 2, 3, 7, 8, 9, 10].flatMap((minutes) => {
    const time = now - minutes * 60_000;
    return [
      `shop_queue_bytes{host="web-1"} ${minutes}000 ${time}`,
      `shop_queue_bytes{host="${HOSTILE}"} 500 ${time}`,
      `shop_queue_bytes{host="web-1"} 42000 ${time - DAY_MS}`,
    ];
  });
  return `${lines.join("\n")}\n`;
}

test("a metric is found, zoomed, compared and shared, and its labels stay text", BOUNDED, async (t) => {
  const cluster = await dev(t, ["--only", "metrics,console"]);
  const importedAt = Date.now();
  const imported = await fetch(`${cluster.url(3)}/v1/metrics/import`, { method: "POST", body: exposition(importedAt) });
  assert(imported.ok, await imported.text());
  const { page, faults } = await open(`${cluster.url(1)}/graphs`);
  const button = (/** @type {string} */ name, on = page) => on.getByRole("button", { name, exact: true });
  const parameter = (/** @type {string} */ name) => new URL(page.url()).searchParams.get(name);
  await page.getByRole("article").filter({ hasText: "Memory" }).getByRole("button", { name: "node-1" }).waitFor();
  await audit(page, "graphs");

  await page.getByRole("combobox", { name: "Find a metric" }).fill("shopq");
  await page.keyboard.press("Enter");
  const row = page.getByRole("row", { name: "web-1 1 kB 1 kB 5.71 kB 10 kB" });
  await row.waitFor();
  const line = await page.locator('[data-series="web-1"] .stroke').getAttribute("d");
  assert.equal(line?.match(/M/g)?.length, 2, "the gap interrupts the line");

  const chart = page.getByRole("application");
  const box = await chart.boundingBox();
  assert(box);
  // The drag starts in the middle of the gap, which moves left as time passes.
  const gapAgeMs = Date.now() - importedAt + 5 * 60_000;
  await page.mouse.move(box.x + box.width * (1 - gapAgeMs / RANGE_MS), box.y + 50);
  await page.mouse.down();
  await page.mouse.move(box.x + box.width, box.y + 50);
  await page.mouse.up();
  await page.getByRole("row", { name: "web-1 1 kB 1 kB 2 kB 3 kB" }).waitFor();
  await page.goBack();
  await row.waitFor();
  for (const key of ["End", "Shift+Home", "Enter"]) await chart.press(key);
  assert.equal(Number(parameter("to")) - Number(parameter("from")), RANGE_MS);

  await page.getByLabel("Compare with").selectOption("vs. yesterday");
  await page.getByRole("cell", { name: "42 kB" }).waitFor();
  await button(HOSTILE).click();
  assert.equal(parameter("hide"), `0:${HOSTILE}`);

  await page.getByLabel("Query 1", { exact: true }).fill("sum(shop_queue_bytes");
  await page.keyboard.press("Enter");
  await page.getByRole("alert").getByText("1:21: parse error").waitFor();
  await page.goBack();

  // The first reply is lost, so the page repeats the save.
  await page.route("**/dashboards/shop?*", (route) => route.fetch().then(() => route.abort()), { times: 1 });
  await button("Save to dashboard").click();
  await page.getByLabel("Panel title").fill(HOSTILE);
  await page.getByLabel("Title of the new dashboard").fill("Shop");
  await button("Save").click();
  await page.getByRole("heading", { name: "Shop", exact: true }).waitFor();

  const other = await open(page.url().replace(cluster.url(1), cluster.url(2)));
  await other.page.getByRole("heading", { name: HOSTILE }).waitFor();
  await other.page.getByRole("cell", { name: "42 kB" }).waitFor();
  assert.equal(await other.page.locator("main img").count(), 0);

  // Of two editors, the second sees the first one's change instead of overwriting it.
  await Promise.all([button("Edit").click(), button("Edit", other.page).click()]);
  await other.page.getByLabel("Panel title").fill("Queues");
  await other.page.keyboard.press("Enter");
  await other.page.getByText("Saved.").waitFor();
  await button(`Remove ${HOSTILE}`).click();
  await page.getByText("Somebody else has changed this dashboard.").waitFor();
  await button("Remove Queues").waitFor();

  await button("Delete").click();
  await page.getByRole("dialog").getByRole("button", { name: "Delete" }).click();
  await page.getByRole("heading", { name: "flotilla", exact: true }).waitFor();
  assert.equal((await fetch(`${cluster.url(3)}/v1/metrics/dashboards/shop`)).status, 404);

  await page.getByRole("link", { name: "Sources" }).click();
  await page.getByText("No scrape target is configured.").waitFor();
  await audit(page, "graphs-sources");
  assert.deepEqual([faults, other.faults], [[], []]);
});
