// @ts-check
// Opens pages for tests, in one Chromium that closes after the last test.

import { after } from "node:test";
import { chromium } from "playwright-core";

/** A wait that takes longer counts as hung. */
export const HANGS_MS = 120_000;

// Chromium's sandbox does not work for root, and the pages are our own.
const browser = await chromium.launch({ executablePath: process.env.CHROMIUM, chromiumSandbox: false });
after(() => browser.close());

/**
 * Opens a page that must not load external resources or run scripts other than the console's.
 * @param {string} url
 * @param {import("playwright-core").BrowserContextOptions} [options]
 */
export async function open(url, options) {
  const context = await browser.newContext(options);
  context.setDefaultTimeout(HANGS_MS);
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
