// @ts-check
// Browser tests of /files: node files.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { HANGS_MS, open } from "./page.js";

test("files are uploaded, resumed, downloaded and deleted, and never run", { timeout: HANGS_MS }, async (t) => {
  const cluster = await dev(t);
  const { page, faults } = await open(`${cluster.url(1)}/files`);
  const stored = (/** @type {string} */ path) => fetch(`${cluster.url(2)}/v1/files/${path}`);
  const uploads = page.getByRole("list", { name: "Uploads" });

  // The first PATCH delivers only its first bytes, so the page must ask for the offset and send the rest.
  const buffer = randomBytes(5 << 20);
  await page.route("**/-/tus/*", async (route) => {
    await route.fetch({ postData: buffer.subarray(0, 70_000) });
    await route.abort();
  }, { times: 1 });
  const resumed = page.waitForRequest((request) => request.headers()["upload-offset"] === "70000");
  await page.getByLabel("Upload to").fill("photos/2026");
  await page.getByLabel("Choose files").setInputFiles({ name: "big.bin", mimeType: "application/octet-stream", buffer });
  await resumed;
  await uploads.getByRole("link", { name: "photos/2026/big.bin" }).waitFor();
  assert(buffer.equals(Buffer.from(await (await stored("photos/2026/big.bin")).arrayBuffer())));

  await page.getByRole("link", { name: "photos", exact: true }).click();
  await page.getByRole("link", { name: "2026/", exact: true }).click();
  await page.getByRole("link", { name: "big.bin" }).waitFor();
  await page.waitForLoadState();
  const name = "<img src=x onerror=alert(1)>.html";
  const drop = async (/** @type {string} */ content) => {
    const dataTransfer = await page.evaluateHandle(([name, content]) => {
      const transfer = new DataTransfer();
      transfer.items.add(new File([content], name));
      return transfer;
    }, [name, content]);
    await page.dispatchEvent("#files-drop", "drop", { dataTransfer });
  };
  await drop("first");
  const link = page.getByRole("table").getByRole("link", { name });
  await link.waitFor();
  await drop("<script>alert(1)</script>");
  await uploads.getByRole("button", { name: "Replace" }).click();
  await page.getByRole("cell", { name: "25 B", exact: true }).waitFor();
  await Promise.all([page.waitForEvent("download"), link.click()]);

  const row = page.getByRole("row", { name: "big.bin" });
  await row.locator("summary").press("Enter");
  await row.getByRole("button", { name: "Delete" }).press("Enter");
  await page.getByText("Deleted photos/2026/big.bin.").waitFor();
  assert.equal((await stored("photos/2026/big.bin")).status, 404);
  assert.deepEqual(faults, []);
});
