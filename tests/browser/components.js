// @ts-check
// Browser tests of what all pages share, in rare orders of events: node components.js BINARY, with Chromium's path in CHROMIUM.

import assert from "node:assert/strict";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, act, open, openAction } from "./page.js";

test("components", BOUNDED, async (t) => {
  const { url, api, sh } = await dev(t, ["--nodes", "1", "--only", "topics,console"]);
  const { page, faults } = await open(`${url(1)}/topics`);
  const dialog = page.locator("#action");
  const [submit, nameField] = [dialog.locator("[type=submit]"), dialog.getByLabel("Name", { exact: true })];
  const isBusy = () => dialog.locator("form").evaluate((form) => form.hasAttribute("aria-busy"));
  t.beforeEach(async () => {
    await page.goto(`${url(1)}/topics`);
    await page.unrouteAll();
  });

  /** @param {string} name */
  async function beginTopic(name) {
    await openAction(page, "Create topic");
    await nameField.fill(name);
  }

  /**
   * Submits a topic, closes its dialog and begins another. Only then does `respond` get the request.
   * @param {(route: import("playwright-core").Route) => Promise<void>} respond
   */
  async function respondLate(respond) {
    await beginTopic("first");
    const form = await dialog.locator("form").elementHandle();
    const route = await new Promise((resolve, reject) => page.route("**/v1/topics**", resolve).then(() => submit.click()).catch(reject));
    await dialog.locator("[data-close]").click();
    await beginTopic("second");
    await respond(route);
    await page.waitForFunction((form) => !form?.hasAttribute("aria-busy"), form);
  }

  await t.test("a late failure waits until the open dialog closes", async () => {
    await respondLate((route) => route.abort());
    assert.equal(await nameField.inputValue(), "second");
    await dialog.locator("[data-close]").click();
    await dialog.getByText("may have taken effect").waitFor();
    assert.equal(await nameField.inputValue(), "first");
    await page.keyboard.press("Enter");
    assert.equal(await isBusy(), false);
  });

  await t.test("a late success does not leave the page", async () => {
    await respondLate((route) => route.continue());
    assert.equal(await nameField.inputValue(), "second");
  });

  await t.test("a proxy's timeout counts as a lost reply", async () => {
    await page.route("**/v1/topics**", (route) => route.fulfill({ status: 504, contentType: "text/html", body: "<h1>Timeout</h1>" }));
    await assert.rejects(act(page, "Create topic", { Name: "proxied" }), /may have taken effect/);
  });

  await t.test("neither a held key nor the second half of a double click confirms", async () => {
    await page.route("**/v1/topics**", () => {});
    await page.getByRole("button", { name: "Create topic" }).first().focus();
    await page.keyboard.down("Enter");
    await nameField.fill("unconfirmed");
    await page.keyboard.down("Enter");
    await page.keyboard.up("Enter");
    assert.equal(await isBusy(), false);
    await submit.hover();
    await page.mouse.down({ clickCount: 2 });
    await page.mouse.up({ clickCount: 2 });
    assert.equal(await isBusy(), false);
  });

  await t.test("a typed name that begins with a dash is no option of the command", async () => {
    await beginTopic("-x");
    await dialog.getByLabel("Partitions").fill("2");
    await dialog.getByLabel("Retention in ms").fill("-1");
    await sh(await dialog.locator("[data-command] pre").innerText());
    const { topics } = await api("GET", "/v1/topics");
    assert.deepEqual(topics[0], { name: "-x", partition_count: 2, config: { "retention.ms": "-1" } });
  });

  await t.test("a command spells out control characters, and is not offered with NUL", async () => {
    const confirm = (/** @type {string} */ name) =>
      page.evaluate(async (name) => {
        const [{ confirmAction }, { shellQuote }] = await Promise.all(["dialog", "api"].map((file) => import(`/console/${file}.js`)));
        confirmAction({ command: `printf %s ${shellQuote(name)}` });
      }, name);
    const name = "{a}'\r\n\x03b\x1b[2J\u202e";
    await confirm(name);
    const command = (await dialog.locator("[data-command] pre").textContent()) ?? "";
    assert.match(command, /^[ -~\n]+$/);
    assert.equal(await sh(command), name);
    await confirm("a\0b");
    assert(await dialog.locator("[data-command]").isHidden());
  });

  await t.test("a diff of 50,000 lines is cut", async () => {
    const shown = await page.evaluate(async (script) => {
      const box = document.createElement("pre");
      (await import(script)).showDiff(box, "a\n".repeat(50_000), "b\n".repeat(50_000));
      return [box.childElementCount, box.lastChild?.textContent];
    }, "/console/diff.js");
    assert.deepEqual(shown, [1001, "Only the first 1000 lines are shown."]);
  });

  await t.test("tabs that open in the background leave the browser's six connections free", async () => {
    await page.context().addInitScript(() => Object.defineProperty(document, "hidden", { value: true, writable: true }));
    for (let tab = 0; tab < 6; tab++) await (await page.context().newPage()).goto(page.url());
    await page.reload();
    await page.evaluate(() => Object.assign(document, { hidden: false }).dispatchEvent(new Event("visibilitychange")));
    await page.locator("#through.live").waitFor();
  });
  assert.deepEqual(faults, []);
});
