// @ts-check
// Opens pages for tests, in one Chromium that closes after the last test.

import assert from "node:assert/strict";
import { after } from "node:test";
import { setTimeout as pause } from "node:timers/promises";
import axe from "axe-core";
import { chromium } from "playwright-core";
import { NOT_APPLIED, repeatAfter } from "./overload.js";

/** A wait that takes longer counts as hung. */
export const HANGS_MS = 120_000;
/** `TEST_HANGS_MS` shortens single waits, to see a failure sooner. */
const WAIT_MS = Number(process.env.TEST_HANGS_MS ?? HANGS_MS);
/** The options of a test. Its timeout covers all subtests, so it only ends a wait that has no limit of its own. */
export const BOUNDED = { timeout: 10 * HANGS_MS };

/** @typedef {import("playwright-core").Page} Page */
/** @typedef {import("playwright-core").Locator} Locator */

// Chromium's sandbox does not work for root, and the pages are our own.
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, chromiumSandbox: false });
after(() => browser.close());

/**
 * Opens a page that must not load external resources or run scripts other than the console's. It stays at its node until
 * `allowFailover`: on a busy machine a node can be silent for long enough that the page would leave in the middle of a test.
 * @param {string} url
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function open(url, options) {
  const context = await browser.newContext(options);
  context.setDefaultTimeout(WAIT_MS);
  await context.addInitScript(blockFailoverProbes);
  const page = await context.newPage();
  /** @type {string[]} */
  const faults = [];
  page.on("request", (request) => {
    if (new URL(request.url()).hostname !== "127.0.0.1") faults.push(`asked ${request.url()}`);
  });
  page.on("dialog", (dialog) => {
    faults.push(`said ${dialog.message()}`);
    return dialog.dismiss();
  });
  page.on("pageerror", (error) => faults.push(String(error)));
  page.on("console", (message) => {
    if (message.text().includes("Content Security Policy")) faults.push(message.text());
  });
  await page.goto(url);
  return { page, faults };
}

/** Runs in the page. */
function blockFailoverProbes() {
  const send = fetch;
  globalThis.fetch = (url, options) => {
    const isBlocked = String(url).endsWith("/healthz") && !("mayFailOver" in globalThis);
    return isBlocked ? Promise.reject(new TypeError("the test blocks failover")) : send(url, options);
  };
}

/**
 * Lets the page's current document move to another node.
 * @param {Page} page
 */
export async function allowFailover(page) {
  await page.evaluate(() => void Object.assign(globalThis, { mayFailOver: true }));
}

/**
 * Loads `url` until it shows `target`. For content that is not live, and that the node omits if a read is slow.
 * @param {string} url
 * @param {Locator} target
 */
export async function loadUntil(url, target) {
  await eventually(async () => {
    await target.page().goto(url);
    assert(await target.isVisible(), `${url} does not show ${target}`);
  });
}

/**
 * Repeats `check` until it does not throw.
 * @template T
 * @param {() => Promise<T>} check
 */
export async function eventually(check) {
  for (const deadline = Date.now() + WAIT_MS; ; await pause(200)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}

/**
 * Presses an action's button, and returns its dialog.
 * @param {Page | Locator} scope
 * @param {string} label
 */
export async function openAction(scope, label) {
  const button = scope.getByRole("button", { name: label, exact: true }).first();
  const dialog = button.page().locator("#action");
  // A click does nothing before the page's scripts have run, or if a live update moves the button between press and release.
  await eventually(async () => {
    await button.page().waitForLoadState();
    await button.click();
    assert(await dialog.isVisible(), `${label} opens no dialog`);
  });
  return dialog;
}

/**
 * Performs an action, and returns the command and the result that its dialog showed. Throws the dialog's error.
 * @param {Page | Locator} scope
 * @param {string} label
 * @param {Record<string, string | number | boolean>} [values] by the fields' labels
 */
export async function act(scope, label, values = {}) {
  return repeatAfter(NOT_APPLIED, () => actOnce(scope, label, values));
}

/**
 * @param {Page | Locator} scope
 * @param {string} label
 * @param {Record<string, string | number | boolean>} values
 */
async function actOnce(scope, label, values) {
  const dialog = await openAction(scope, label);
  for (const [name, value] of Object.entries(values)) {
    const control = dialog.getByLabel(name, { exact: true });
    if (typeof value === "boolean") await control.setChecked(value);
    else if (await control.evaluate((element) => element.matches("select"))) await control.selectOption(String(value));
    else await control.fill(String(value));
  }
  const command = (await dialog.locator("[data-command] pre").textContent()) ?? "";
  await dialog.locator("[type=submit]").click();
  const page = dialog.page();
  await page.locator("#action:not([open]), #action form > :is([role=alert], [data-result]):not([hidden])").first().waitFor({ state: "attached" });
  await page.waitForLoadState();
  const [error] = await dialog.locator("form > [role=alert]:visible").allTextContents();
  const [result] = await dialog.locator("[data-result] pre:visible").allTextContents();
  if (await dialog.isVisible()) await dialog.locator("[data-close]").click();
  if (error !== undefined) throw new Error(error);
  return { command, result };
}

/**
 * Checks that axe-core finds nothing serious, on a light desktop and a dark phone, and that the page does not scroll sideways. If
 * `SCREENSHOTS` names a folder, it gets pictures of both sizes in both schemes.
 * @param {Page} page
 * @param {string} name
 */
export async function audit(page, name) {
  const [folder, original] = [process.env.SCREENSHOTS, page.viewportSize()];
  const devices = { desktop: { width: 1280, height: 900 }, phone: { width: 390, height: 844 } };
  await page.waitForLoadState();
  for (const [device, size] of Object.entries(devices)) {
    await page.setViewportSize(size);
    for (const colorScheme of /** @type {const} */ (["light", "dark"])) {
      await page.emulateMedia({ colorScheme });
      if (folder) {
        await page.evaluate(() => scrollTo(0, 0));
        const clip = { x: 0, y: 0, width: size.width, height: 1800 };
        await page.screenshot({ path: `${folder}/${name}-${device}-${colorScheme}.png`, fullPage: true, clip, caret: "initial" });
      }
      if ((device === "phone") !== (colorScheme === "dark")) continue;
      // A live update can change the page while axe-core reads it.
      await eventually(async () => {
        if (!(await page.evaluate(() => "axe" in globalThis))) await page.evaluate(axe.source);
        const faults = await page.evaluate(findFaults);
        assert.deepEqual(faults, [], `${name}, ${device}: ${faults.join("\n")}`);
      });
    }
  }
  await page.emulateMedia({ colorScheme: "light" });
  if (original) await page.setViewportSize(original);
}

/** Runs in the page. */
async function findFaults() {
  const { violations } = await axe.run({ resultTypes: ["violations"], preload: false });
  const serious = violations.filter(({ impact }) => impact === "serious" || impact === "critical");
  const faults = serious.map(({ id, nodes }) => `${id} at ${nodes[0].html.slice(0, 200)}: ${nodes[0].failureSummary}`);
  return document.documentElement.scrollWidth > innerWidth ? [...faults, "the page scrolls sideways"] : faults;
}
