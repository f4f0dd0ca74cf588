// @ts-check
// Browser tests of /logs: node logs.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, audit, open } from "./page.js";

test("lines are searched, paged and followed, and stay text", BOUNDED, async (t) => {
  const cluster = await dev(t, ["--only", "logs,console"]);
  const push = async (/** @type {string} */ body) => {
    assert((await fetch(`${cluster.url(2)}/v1/logs?program=shop`, { method: "POST", body })).ok);
  };
  await push(Array.from({ length: 250 }, (_, number) => `order ${number} paid`).join("\n"));

  const { page } = await open(`${cluster.url(1)}/logs?program=shop`, { javaScriptEnabled: false });
  const follow = async (/** @type {string} */ name) => {
    await page.getByRole("link", { name, exact: true }).click();
    await page.waitForLoadState();
    return page.locator(".message").first().textContent();
  };
  assert.equal(await follow("Older"), "order 149 paid");
  assert.equal(await follow("Older"), "order 49 paid");
  assert.equal(await follow("Newer"), "order 149 paid");
  await page.getByLabel("Words").fill("120");
  await page.getByRole("main").getByRole("button", { name: "Search" }).click();
  await page.waitForURL(/q=120/);
  await page.locator(".logs-histogram a").click();
  await page.waitForURL(/until=2/);
  await page.locator(".message mark").click();
  assert.equal(await follow("Context in this program"), "order 145 paid");
  assert.equal(await page.locator("#line .message").textContent(), "order 120 paid");

  const phone = { viewport: { width: 360, height: 740 } };
  const live = await open(`${cluster.url(3)}/logs?q=refund&live=true`, phone);
  const markup = `refund <img src=x onerror=alert(1)> ${"long".repeat(50)}`;
  for (const [count, line] of ["refund one", markup].entries()) {
    await push(`unrelated\n${line}`);
    await live.page.locator(".message").nth(count).waitFor();
  }
  assert.deepEqual(await live.page.locator(".message").allTextContents(), [markup, "refund one"]);
  assert(await live.page.evaluate(() => document.documentElement.scrollWidth <= innerWidth), "the page fits a phone");
  assert.notEqual(await live.page.locator(".logs-bar > p").first().innerText(), "0 lines");
  await audit(live.page, "logs");

  const stack = 'Traceback:\n\tFile "<img src=x onerror=alert(1)>", line 1\nValueError';
  const attributes = Object.entries({ "exception.stacktrace": stack, customer: "Ann Lee" }).map(([key, stringValue]) => ({ key, value: { stringValue } }));
  await cluster.api("POST", "/v1/logs", { resourceLogs: [{ scopeLogs: [{ logRecords: [{ body: { stringValue: "refund failed" }, attributes }] }] }] });
  await live.page.locator(".message", { hasText: "refund failed" }).click();
  assert.equal(await live.page.locator(".logs-fields pre").textContent(), stack);
  await audit(live.page, "logs-fields");
  const customer = live.page.locator(".logs-fields > div", { hasText: "Ann Lee" });
  await page.goto(await customer.getByRole("link", { name: "Exclude" }).evaluate((link) => link.href));
  assert.deepEqual(await page.locator(".message").allTextContents(), [markup, "refund one"]);
  await customer.getByRole("link", { name: "Filter" }).click();
  await live.page.waitForURL(/customer.*live=true/);
  assert.deepEqual(await live.page.locator(".message").allTextContents(), ["refund failed"]);

  await live.page.getByRole("main").getByRole("link", { name: "Node log" }).click();
  await live.page.getByLabel("Text", { exact: true }).fill(markup);
  await live.page.getByRole("button", { name: "Filter" }).click();
  await live.page.getByText(/passes the filter|logged nothing/).waitFor();
  assert.deepEqual(live.faults, []);
});
