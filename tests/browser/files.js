// @ts-check
// Browser tests of /files: node files.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { dev } from "./cluster.js";
import { BOUNDED, act, audit, eventually, loadUntil, open, openAction } from "./page.js";

const name = "<img src=x onerror=alert(1)>.html";

test("the Files page", BOUNDED, async (t) => {
  const { url, api, sh } = await dev(t, ["--only", "files,console"]);
  const { page, faults } = await open(`${url(1)}/files`);
  const stored = (/** @type {string} */ path) => fetch(`${url(2)}/v1/files/${path}`);
  const put = (/** @type {string} */ path, text = "x") => api("PUT", `/v1/files/${path}`, Buffer.from(text));
  const link = (/** @type {string} */ name) => page.getByRole("table").getByRole("link", { name, exact: true });
  const uploads = page.getByRole("list", { name: "Uploads" });
  const buffer = randomBytes(5 << 20);

  await t.test("a refused upload says why, and offers no Resume", async () => {
    await page.getByLabel("Upload to").fill("My Photos/");
    await page.getByLabel("Choose files").setInputFiles({ name: "a.txt", mimeType: "text/plain", buffer: Buffer.from("a") });
    await uploads.getByText(/Failed: .*lowercase/).waitFor();
    assert.deepEqual(await uploads.getByRole("button").allTextContents(), ["Cancel"]);
  });

  await t.test("files are uploaded, resumed and replaced", async () => {
    // The first PATCH delivers only its first bytes, so the page must ask for the offset and send the rest.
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
    const drop = async (/** @type {string} */ content) => {
      const dataTransfer = await page.evaluateHandle(([name, content]) => {
        const transfer = new DataTransfer();
        transfer.items.add(new File([content], name));
        return transfer;
      }, [name, content]);
      await page.dispatchEvent("#files-drop", "drop", { dataTransfer });
    };
    await drop("first");
    await link(name).waitFor();
    await drop("<script>alert(1)</script>");
    await uploads.getByRole("button", { name: "Replace" }).click();
    // The listing can show the file before the upload has its reply, and until then the page asks before leaving.
    await uploads.getByRole("link", { name }).nth(1).waitFor();
    await page.getByRole("cell", { name: "25 B", exact: true }).waitFor();
  });

  await t.test("text and images are previewed, and never run", async () => {
    await link(name).click();
    await eventually(async () => assert.equal(await page.getByRole("region", { name: "Preview" }).textContent(), "<script>alert(1)</script>"));
    await audit(page, "files-text");
    await Promise.all([page.waitForEvent("download"), page.getByRole("link", { name: "Download" }).click()]);
    const shapes = '<circle cx="90" cy="90" r="80" fill="teal"/><script>alert(1)</script>';
    await put("photos/logo.svg", `<svg xmlns="http://www.w3.org/2000/svg" width="600" height="180">${shapes}</svg>`);
    await page.goto(`${url(1)}/files?file=photos/logo.svg`);
    await page.getByAltText("Preview of").evaluate((/** @type {HTMLImageElement} */ image) => image.decode());
    await audit(page, "files-image");
    await act(page, "Delete");
    await link("2026/").waitFor();
    assert.equal((await stored("photos/logo.svg")).status, 404);
    await assert.rejects(api("GET", "/files?file=photos/logo.svg"), /: 404 /);
  });

  await t.test("a share link works until it expires", async () => {
    await page.goto(`${url(1)}/files?folder=photos/2026`);
    const share = (/** @type {string} */ ttl) => act(page.getByRole("row", { name }), "Share", { "Expires after": ttl });
    const { command, result } = await share("1h");
    for (const response of [await fetch(result), await fetch(await sh(command))]) {
      assert.equal(await response.text(), "<script>alert(1)</script>");
      assert.match(response.headers.get("content-security-policy") ?? "", /^sandbox;/);
    }
    const brief = await share("1s");
    await assert.rejects(share("8d"), /7 days/);
    await eventually(async () => assert.match(await (await fetch(brief.result)).text(), /the link has expired/));
  });

  await t.test("selected files and folders are downloaded and deleted", async () => {
    await page.getByLabel("Select big.bin").check();
    await Promise.all([put("photos/2026/März/a"), put("photos/2026/März/b/c", "")]);
    await page.getByLabel("Select März/").check();
    await audit(page, "files-folder");
    const [download] = await Promise.all([page.waitForEvent("download"), page.getByRole("button", { name: "Download selected" }).click()]);
    assert.equal(download.suggestedFilename(), "2026.zip");
    const unzip = "import sys, zipfile; z = zipfile.ZipFile(sys.argv[1]); [print(name, len(z.read(name))) for name in z.namelist()]";
    assert.equal(await sh(`python3 -c '${unzip}' '${await download.path()}'`), `März/a 1\nMärz/b/c 0\nbig.bin ${buffer.length}\n`);

    const remaining = async () => JSON.parse(await sh("flotilla file show photos --output json")).files;
    const { command } = await act(page, "Delete selected");
    await page.getByText("Deleted 3 files.").waitFor();
    assert.equal(await remaining(), 1);
    await Promise.all([put("photos/2026/März/a"), put("photos/2026/big.bin")]);
    await sh(command);
    assert.equal(await remaining(), 1);
  });

  await t.test("a cancelled deletion stays stopped while another dialog is open", async () => {
    await Promise.all([..."abcdef"].map((key) => put(`photos/old/${key}`)));
    await page.goto(`${url(1)}/files?folder=photos/old`);
    /** @type {import("playwright-core").Route[]} */
    const held = [];
    await page.route("**/v1/files/photos/*", (route) => void held.push(route));
    await page.getByLabel("Select all").check();
    await (await openAction(page, "Delete selected")).locator("[type=submit]").click();
    await eventually(async () => assert.equal(held.length, 4));
    await page.keyboard.press("Escape");
    await openAction(page, "Share");
    await Promise.all(held.map((route) => route.continue()));
    await page.getByText("Deleted 4 files.").waitFor();
    await eventually(async () => assert.equal(await page.locator("tbody tr").count(), 2));
    assert.equal(held.length, 4);
    await page.unrouteAll();
  });

  await t.test("buckets are created, and deleted once they are empty", async () => {
    await page.goto(`${url(1)}/files`);
    await assert.rejects(act(page, "Create bucket", { Name: name }), /lowercase/);
    const created = await act(page, "Create bucket", { Name: "reports" });
    await page.getByText("There are no files here.").waitFor();
    await assert.rejects(sh(created.command), /already exists/);
    await page.goto(`${url(1)}/files`);
    await assert.rejects(act(page.getByRole("row", { name: "photos" }), "Delete"), /not empty/);
    const limited = await act(page.getByRole("row", { name: "reports" }), "Quota", { Size: "500" });
    await page.getByRole("row", { name: "reports 0 B of 500 B" }).waitFor();
    await sh(limited.command);
    const deleted = await act(page.getByRole("row", { name: "reports" }), "Delete");
    await assert.rejects(sh("flotilla file show reports"), { code: 3 });
    await sh(`${created.command} && ${deleted.command}`);
  });

  await t.test("buckets and files are counted, paged and searched", async () => {
    const numbers = Array.from({ length: 60 }, (_, index) => 10 + index);
    for (const number of numbers) await Promise.all([put(`logs/old/Day-${number}`), api("POST", "/v1/files", { name: `team-${number}` })]);
    await page.getByRole("row", { name: "logs 60 B 60" }).waitFor();
    await audit(page, "files");
    for (const [query, last] of [["", "team-69"], ["folder=logs/old", "Day-69"], ["folder=logs&filter=dAY", "old/Day-69"]]) {
      await page.goto(`${url(1)}/files?${query}`);
      await eventually(async () => assert.equal(await page.locator("tbody tr").count(), 50));
      await page.getByRole("link", { name: "Next" }).click();
      await link(last).waitFor();
    }
    await page.getByLabel("Search this folder").fill("day-1");
    await page.keyboard.press("Enter");
    await page.waitForURL(/day-1/);
    await page.getByLabel("Select all").check();
    await act(page, "Delete selected");
    await page.getByText("No file matches.").waitFor();
    assert.equal((await api("GET", "/v1/files/logs")).files.length, 50);
    await loadUntil(`${url(1)}/search?q=day-69`, page.getByRole("link", { name: "logs/old/Day-69" }));
  });

  assert.deepEqual(faults, []);
});
