// @ts-check
// Browser tests of /alerts, and of the problems and charts on Overview: node alerts.js BINARY. `run` provides Chromium.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, act, audit, eventually, open, openAction } from "./page.js";

const HOSTILE = "<img src=x onerror=alert(1)>";
const RULES = "/v1/metrics/rules";

/**
 * A webhook that records the paths of its requests, and fails scrapes.
 * @param {import("node:test").TestContext} t
 */
async function startReceiver(t) {
  /** @type {(string | undefined)[]} */
  const paths = [];
  const server = createServer((request, response) => {
    paths.push(request.url);
    response.writeHead(request.method === "POST" ? 200 : 500, { connection: "close" }).end();
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());
  return { paths, url: `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}` };
}

/** Half an hour in which a node served 1,000 requests a second, each in 1 to 2 ms. */
function pastTraffic() {
  const [name, labels, now] = ["flotilla_http_request_seconds", 'job="flotilla",instance="node-9",route="/v1/kv"', Date.now()];
  const scrape = (/** @type {number} */ step) => {
    const [count, time] = [step * 15_000, now - (120 - step) * 15_000];
    const buckets = Object.entries({ 0.001: 0, 0.002: count, "+Inf": count }).map(([le, value]) => `${name}_bucket{${labels},le="${le}"} ${value} ${time}\n`);
    return `${buckets.join("")}${name}_count{${labels}} ${count} ${time}\n`;
  };
  return Array.from({ length: 121 }, (_, step) => scrape(step)).join("");
}

test("alert rules are managed in the console, and Overview says what is wrong", BOUNDED, async (t) => {
  const { url, api, sh } = await dev(t, ["--only", "metrics,console"]);
  const receiver = await startReceiver(t);
  await api("POST", "/v1/metrics/import", `load{host="${HOSTILE}"} 7\nload{host="web-2"} 1\n${pastTraffic()}`);
  const { page, faults } = await open(`${url(1)}/alerts`);

  await t.test("a draft is tested, and neither saved nor sent", async () => {
    await page.getByText("An alert rule evaluates").waitFor();
    const dialog = await openAction(page, "Create rule");
    await dialog.getByLabel("Webhook").fill(receiver.url);
    await dialog.getByLabel("Query").fill("sum(load");
    await dialog.getByText("parse error").waitFor();
    await dialog.getByLabel("Query").fill("load");
    await dialog.getByLabel("Maximum").fill("4.5");
    await dialog.getByText(`load{host="${HOSTILE}"} is 7, above 4.5`).waitFor();
    await audit(page, "alerts-draft");
    await dialog.getByRole("button", { name: "Cancel" }).click();
    assert.deepEqual([await api("GET", RULES), receiver.paths], [{ rules: [] }, []]);
  });

  await t.test("a rule is created, and its command creates the same", async () => {
    const receivers = { Webhook: `${receiver.url}/secret`, Labels: "team=a,b\nzone=x", Summary: "{{ $labels.host }} is busy" };
    const { command } = await act(page, "Create rule", { Name: "busy", Query: "load", Minimum: -0.5, Maximum: 4.5, ...receivers });
    await page.getByRole("row", { name: `${HOSTILE} is busy` }).getByText("firing").waitFor();
    await sh(command.replace(" busy ", " copy "));
    const rule = await api("GET", `${RULES}/busy`);
    assert.deepEqual([rule.min, rule.max, rule.labels], [-0.5, 4.5, { team: "a,b", zone: "x" }]);
    assert.deepEqual(await api("GET", `${RULES}/copy`), rule);
    await assert.rejects(sh(command), { code: 4 });
    await audit(page, "alerts-rule");
  });

  await t.test("an edit keeps the hidden webhook, and overwrites no other edit", async () => {
    await page.goto(`${url(1)}/alerts/copy`);
    assert(!(await page.content()).includes("secret"));
    await act(page, "Edit", { Maximum: 9 });
    assert.deepEqual(await api("GET", `${RULES}/copy`), { ...(await api("GET", `${RULES}/busy`)), max: 9 });
    await page.getByText("inactive").waitFor();
    const before = receiver.paths.length;
    assert.match((await act(page, "Send test")).result, /"error": null/);
    assert.deepEqual(new Set(receiver.paths.slice(before)), new Set(["/secret"]));

    const dialog = await openAction(page, "Edit");
    await api("PUT", `${RULES}/copy`, { query: "load > 8" });
    await dialog.locator("[type=submit]").click();
    await dialog.getByText("has been changed or deleted").waitFor();
    await dialog.getByRole("button", { name: "Cancel" }).click();
  });

  await t.test("a rule is deleted", async () => {
    // The live update after the last edit would move the buttons during the click.
    await page.goto(`${url(1)}/alerts/copy`);
    const { command } = await act(page, "Delete");
    await assert.rejects(api("GET", `${RULES}/copy`), /404/);
    await assert.rejects(sh(command), { code: 3 });
    assert.equal((await fetch(`${url(1)}/alerts/copy`)).status, 404);
  });

  await t.test("Overview shows the alert, a failing target, the backup's age and the stored traffic", async (t) => {
    await page.goto(url(2));
    await page.getByRole("link", { name: `Alert busy is firing: ${HOSTILE} is busy` }).waitFor();
    await page.getByRole("heading", { name: /^\d+ problems?\./ }).waitFor();
    // The test's own requests add to the imported rate.
    await page.getByRole("img", { name: /^Requests per second: .* 1,0\d\d at most/ }).waitFor();
    await page.getByRole("img", { name: /^Latency: p50 \d/ }).waitFor();
    await page.getByText("never", { exact: true }).waitFor();
    const folder = await mkdtemp(join(tmpdir(), "flotilla-backup-"));
    t.after(() => rm(folder, { recursive: true }));
    await sh(`flotilla metrics target create shop ${receiver.url}/metrics --interval 1s && flotilla backup ${folder}/first`);
    await page.locator(".facts").getByText(/^\w+s ago$/).waitFor();
    await page.getByRole("link", { name: "Scrape target shop is down" }).waitFor();
  });

  await t.test("an imported rule shows its alerts, which a silence takes off Overview", async () => {
    const rules = [{ alert: "Imported", expr: "load > 4", annotations: { summary: "{{ $labels.host }} is loaded", runbook: HOSTILE } }];
    await api("PUT", "/v1/metrics/rule-files/a%2Fb.yml", { groups: [{ name: HOSTILE, interval: "1s", rules }] });
    await page.goto(`${url(1)}/alerts?filter=imported`);
    await page.getByRole("link", { name: "Imported" }).click();
    const row = page.getByRole("row", { name: `${HOSTILE} is loaded` });
    await row.getByText(`runbook: ${HOSTILE}`).waitFor();
    const ruleUrl = page.url();
    const { command } = await act(row, "Silence", { Comment: HOSTILE });
    await row.getByText("silenced", { exact: true }).waitFor();
    await audit(page, "alerts-imported");
    await sh(`${command} --id copy && flotilla metrics silence delete copy`);

    await page.goto(url(2));
    await page.getByRole("link", { name: "Alert busy is firing" }).waitFor();
    await eventually(async () => assert.equal(await page.getByRole("link", { name: "Alert Imported" }).count(), 0));
    await page.goto(`${url(1)}/alerts`);
    await page.getByRole("cell", { name: HOSTILE, exact: true }).waitFor();
    await audit(page, "alerts-silences");
    await act(page, "End");
    assert.deepEqual(await api("GET", "/v1/metrics/silences"), { silences: [] });

    await page.goto(ruleUrl);
    await act(page, "Delete file");
    assert.deepEqual(await api("GET", "/v1/metrics/rule-files"), { files: [] });
    await page.goto(url(2));
  });

  await t.test("of many alerts Overview lists a few, and leads to the rest", async () => {
    const rule = { query: "vector(1)", interval: "1h", labels: { severity: "warning" } };
    for (let number = 10; number < 69; number++) await api("PUT", `${RULES}/a${number}`, rule);
    const rest = page.getByRole("link", { name: "and 55 more" });
    await rest.waitFor();
    await audit(page, "overview-problems");
    await rest.click();
    await eventually(async () => assert.equal(await page.locator("tbody a").first().textContent(), "busy"));
    await page.getByRole("link", { name: "Next" }).click();
    await page.getByText("51 to 60 of 60").waitFor();
    await audit(page, "alerts");
  });
  assert.deepEqual(faults, []);
});
