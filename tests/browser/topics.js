// @ts-check
// Browser tests of /topics and its Pub/sub tab: node topics.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, act, audit, eventually, loadUntil, open, openAction } from "./page.js";

const MARKUP = "<img src=x onerror=alert(1)>";

test("topics", BOUNDED, async (t) => {
  const { url, api, sh } = await dev(t, ["--only", "topics,pubsub,console"]);
  const { page, faults } = await open(`${url(1)}/topics`);
  const visit = (/** @type {string} */ path) => page.goto(url(1) + path);
  const follow = (/** @type {string} */ name) => page.locator("main").getByRole("link", { name, exact: true }).click();
  const row = (/** @type {string} */ text) => page.locator("tbody tr", { hasText: text });
  const cells = async (/** @type {string} */ text) => (await row(text).locator("td").allTextContents()).map((cell) => cell.trim());
  const values = () => page.locator("#records td:last-child").allTextContents();
  const group = `/v1/topics/orders/groups/${encodeURIComponent(MARKUP)}`;

  await t.test("an empty page leads to a topic and its first record", async () => {
    await page.getByText("There are no topics").waitFor();
    await assert.rejects(act(page, "Create topic", { Name: "my topic" }), /letters, digits/);
    const created = await act(page, "Create topic", { Name: "orders", Partitions: 3, "Retention in ms": 86_400_000 });
    await page.getByText("This topic has no records").waitFor();
    assert.deepEqual((await api("GET", "/v1/topics")).topics, [{ name: "orders", partition_count: 3, config: { "retention.ms": "86400000" } }]);
    await sh(created.command);
    await sh((await act(page, "Produce", { Key: "ada", Partition: 2, Value: MARKUP })).command);
    const { records } = await api("GET", "/v1/topics/orders/records?partition=2");
    assert.deepEqual(records.map((/** @type {any} */ { key, value }) => [key, value]), [["ada", MARKUP], ["ada", MARKUP]]);
    await eventually(async () => assert.deepEqual(await values(), [MARKUP, MARKUP]));
  });

  await t.test("a topic opens on the newest records, however uneven its partitions are", async () => {
    const hourAgo = Date.now() - 3_600_000;
    const records = Array.from({ length: 400 }, (_, n) => ({ value: `order ${n}`, partition: n % 20 ? 1 : 0, timestamp_ms: hourAgo + n }));
    await api("POST", "/v1/topics/orders/batch", { records });
    const newest = [MARKUP, MARKUP, ...records.slice(-48).reverse().map(({ value }) => value)];
    await eventually(async () => assert.deepEqual(await values(), newest));
    await audit(page, "topics-records");
    await page.getByLabel("Partition to show").selectOption("1");
    await page.getByLabel("From position").fill("start");
    await page.keyboard.press("Enter");
    await page.waitForURL(/=start/);
    await follow("Next");
    await eventually(async () => assert.equal((await values())[0], "order 53"));
  });

  await t.test("a group lags by the age of its next record, until it is reset", async () => {
    await api("PUT", group, { next: "0:0,1:0" });
    await api("PUT", "/v1/topics/orders/groups/billing", { next: "2:0" });
    await visit("/topics");
    await eventually(async () => assert.match((await cells("orders")).join("|"), /^orders\|lagging\|3\|402\|[\d.]+ KiB\|[\d.]+\|400$/));
    await audit(page, "topics");
    await visit("/");
    await page.getByText(`Consumer group ${MARKUP} is`).waitFor();
    assert.equal(await page.getByText("Consumer group billing").count(), 0);
    await visit("/topics?topic=orders&view=groups");
    await row("billing").getByText("behind").waitFor();
    await audit(page, "topics-groups");
    const dialog = await openAction(row(MARKUP), "Reset offsets");
    await dialog.getByLabel("Position").fill("1:300");
    await dialog.getByText("Lag in these partitions: 80").waitFor();
    await page.keyboard.press("Escape");
    const { command } = await act(row(MARKUP), "Reset offsets", { Position: "end" });
    assert.equal((await api("GET", group)).lag, 0);
    await row(MARKUP).getByText("caught up").waitFor();
    await sh(command.replace(/end$/, "1:300"));
    assert.equal((await api("GET", group)).lag, 80);
    await act(row(MARKUP), "Delete group");
    assert.deepEqual((await api("GET", group)).offsets, []);
  });

  await t.test("a topic is changed and deleted", async () => {
    await follow("Partitions");
    await act(page, "Add partitions", { Partitions: 4 });
    await audit(page, "topics-partitions");
    await follow("Settings");
    await sh((await act(page.locator('tr[data-name="retention.ms"]'), "Change", { Value: -1 })).command);
    await audit(page, "topics-settings");
    assert.deepEqual((await api("GET", "/v1/topics")).topics, [{ name: "orders", partition_count: 4, config: { "retention.ms": "-1" } }]);
    await act(page, "Delete topic");
    await page.getByText("There are no topics").waitFor();
    await assert.rejects(api("GET", "/v1/topics/orders"));
    assert.equal((await visit("/topics?topic=orders"))?.status(), 404);
  });

  await t.test("many topics are paged and found", async () => {
    for (let n = 10; n < 70; n++) await api("POST", "/v1/topics", { name: `events-${n}` });
    await visit("/topics");
    await eventually(async () => assert.equal(await row("events-").count(), 50));
    await follow("Next");
    await row("events-69").waitFor();
    await loadUntil(`${url(1)}/search?q=NTS-68`, page.getByRole("link", { name: "events-68", exact: true }));
    await follow("events-68");
    await page.getByText("This topic has no records").waitFor();
  });

  await t.test("the Pub/sub tab publishes, and shows subscribers, retained messages and settings", async () => {
    await visit("/pubsub");
    assert.equal(new URL(page.url()).pathname, "/topics/pubsub");
    const subscription = await fetch(`${url(2)}/v1/pubsub/events?topic=news.*`);
    await eventually(async () => assert.equal((await cells("news.*"))[1], "1"));
    const published = await act(page, "Publish", { Topic: "news.eu", "Retain for later subscribers": true, Message: MARKUP });
    assert.deepEqual(JSON.parse(published.result), { heard: 1 });
    assert.equal(await api("GET", "/v1/pubsub/topics/news.eu"), MARKUP);
    await sh(published.command.replace("news.eu", "news.us"));
    await row("news.us").getByText(MARKUP).waitFor();

    const { command } = await act(page, "Set retention", { "Topic or pattern": "bills", "Maximum messages": 100, "Maximum age": "1d" });
    await eventually(async () => assert.deepEqual(await api("GET", "/v1/pubsub/settings/bills"), { count_max: 100, age_ms_max: 86_400_000 }));
    await sh(`${command} && seq 3 | flotilla pub bills && flotilla sub bills --group payers --from 1 --count 2`);
    assert.equal(JSON.parse(await sh("flotilla sub bills --name clerk --from 1 --count 1 --output json")).data, "1");
    await eventually(async () => assert.deepEqual([(await cells("clerk"))[3], (await cells("payers"))[3]], ["2", "1"]));
    assert.equal(await row("events-").count(), 0);
    await audit(page, "topics-pubsub");
    await act(page.locator("#retention"), "Delete");
    await eventually(() => assert.rejects(api("GET", "/v1/pubsub/settings/bills")));
    await subscription.body?.cancel();
  });

  await t.test("Overview lists the pub/sub consumers whose next message is old, until they catch up", async () => {
    const records = ["a", "b"].map((value) => ({ value, timestamp_ms: Date.now() - 3_600_000 }));
    await api("POST", "/v1/topics/events-10/batch", { records });
    await sh("flotilla sub events-10 --name archiver --from 1 --count 1 && flotilla sub events-10 --group mailers --from 1 --count 1");
    await visit("/");
    await page.getByText(/Group mailers is \w+ behind in topic events-10, with a lag of 1/).waitFor();
    assert.equal(await page.getByText("Subscriber clerk").count(), 0);
    // A problem that appears during a click would take this link's place.
    const href = await page.getByRole("link", { name: "Subscriber archiver is" }).getAttribute("href");
    await page.goto(new URL(href ?? "", page.url()).href);
    await row("archiver").getByText("lagging").waitFor();
    await sh("flotilla sub events-10 --name archiver --count 1");
    await row("archiver").getByText("caught up").waitFor();
  });

  assert.deepEqual(faults, []);
});
