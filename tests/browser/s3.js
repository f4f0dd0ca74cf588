// @ts-check
// S3 objects in the pages of another site: node s3.js BINARY, with Chromium's path in CHROMIUM. `run` provides both.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { createHmac } from "node:crypto";
import { once } from "node:events";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { promisify } from "node:util";
import { dev } from "./cluster.js";
import { BOUNDED, eventually, open } from "./page.js";

const ONE_NODE = ["--nodes", "1", "--only", "s3"];
const GREEN = "rgb(0, 128, 0)";
// The header of 2,000 samples at 8 kHz, 8 bits, mono.
const WAV_HEADER = "RIFF\xf4\x07\0\0WAVEfmt \x10\0\0\0\x01\0\x01\0\x40\x1f\0\0\x40\x1f\0\0\x01\0\x08\0data\xd0\x07\0\0";
const OBJECTS = {
  image: ["image/svg+xml", '<svg xmlns="http://www.w3.org/2000/svg" width="7" height="7"/>'],
  sound: ["audio/wav", WAV_HEADER + "\x70\x90".repeat(1000)],
  style: ["text/css", "h1 { color: green }"],
  report: ["text/html", '<p style="color: green">report</p><script>document.querySelector("p").remove()</script>'],
};

/**
 * An empty page of an application, on another site than the cluster.
 * @param {import("node:test").TestContext} t
 */
async function application(t) {
  const server = createServer((_, response) => response.setHeader("content-type", "text/html").end()).listen(0, "127.0.0.1");
  await once(server, "listening");
  t.after(() => server.close().closeAllConnections());
  const { port } = /** @type {import("node:net").AddressInfo} */ (server.address());
  return (await open(`http://app.localhost:${port}/`)).page;
}

/** @type {(url: string, body?: string, headers?: Record<string, string>) => Promise<unknown>} */
const put = (url, body = "", headers = {}) =>
  eventually(async () => {
    const response = await fetch(url, { method: "PUT", headers, body: Buffer.from(body, "latin1") });
    assert(response.ok || response.status === 409, await response.text());
  });

/** @type {(element: import("./page.js").Locator) => Promise<string>} */
const color = (element) => element.evaluate((node) => getComputedStyle(node).color);

/** @type {(page: import("./page.js").Page) => Promise<number[]>} */
const imageWidths = (page) => page.evaluate(() => [...document.images].map((image) => image.naturalWidth));

/** @param {import("./page.js").Locator} player */
async function playToEnd(player) {
  await player.evaluate((/** @type {HTMLMediaElement} */ media) => media.play());
  await eventually(async () => assert(await player.evaluate((/** @type {HTMLMediaElement} */ media) => media.ended)));
}

test("with tokens, another site uses presigned and public objects", BOUNDED, async (t) => {
  const folder = await mkdtemp(join(tmpdir(), "flotilla-s3-"));
  t.after(() => rm(folder, { recursive: true }));
  const token = join(folder, "token");
  await promisify(execFile)(process.argv[2], ["token", "first", "--to", token]);
  const settings = ["--set", "access.tokens=required", "--set", `access.first_token_file=${token}`];
  const { port, sh } = await dev(t, [...ONE_NODE, ...settings], (await readFile(token, "utf8")).trim());
  const key = Object.fromEntries((await sh("flotilla token create app --role write --s3")).split("\n").map((line) => line.split("=")));
  const s3 = `http://127.0.0.1:${port + 111}`;
  const presign = (method = "", path = "", type = "") => {
    const Expires = String(Math.floor(Date.now() / 1000) + 3600);
    const Signature = createHmac("sha1", key.AWS_SECRET_ACCESS_KEY).update(`${method}\n\n${type}\n${Expires}\n${path}`).digest("base64");
    return `${s3}${path}${path.includes("?") ? "&" : "?"}${new URLSearchParams({ AWSAccessKeyId: key.AWS_ACCESS_KEY_ID, Expires, Signature })}`;
  };
  await put(presign("PUT", "/media"));
  for (const [name, [type, body]] of Object.entries(OBJECTS)) {
    for (const prefix of ["open", "closed"]) await put(presign("PUT", `/media/${prefix}/${name}`, type), body, { "content-type": type });
  }
  const Statement = { Effect: "Allow", Principal: "*", Action: "s3:GetObject", Resource: "arn:aws:s3:::media/open/*" };
  await put(presign("PUT", "/media?policy"), JSON.stringify({ Statement }));

  for (const url of [(name = "") => presign("GET", `/media/closed/${name}`), (name = "") => `${s3}/media/open/${name}`]) {
    const page = await application(t);
    await page.setContent(`<link rel="stylesheet" href="${url("style")}"><h1>title</h1><img src="${url("image")}">
      <img src="${s3}/media/closed/image"><audio src="${url("sound")}"></audio><iframe src="${url("report")}"></iframe>`);
    assert.deepEqual(await imageWidths(page), [7, 0]);
    assert.equal(await color(page.locator("h1")), GREEN);
    // The report has kept its style, and its script has not run.
    assert.equal(await color(page.frameLocator("iframe").locator("p")), GREEN);
    await playToEnd(page.locator("audio"));
    await page.goto(url("sound"));
    await playToEnd(page.locator("video"));
  }

  const rule = "<AllowedOrigin>*</AllowedOrigin><AllowedMethod>PUT</AllowedMethod>";
  await put(presign("PUT", "/media?cors"), `<CORSConfiguration><CORSRule>${rule}</CORSRule></CORSConfiguration>`);
  const page = await application(t);
  const upload = (url = "") => page.evaluate(async (url) => (await fetch(url, { method: "PUT", body: new Blob(["a"]) })).status, url);
  assert.deepEqual([await upload(presign("PUT", "/media/open/new")), await upload(`${s3}/media/open/new`)], [200, 403]);
});

test("without tokens, another site reads only public objects and writes nothing", BOUNDED, async (t) => {
  const bucket = `http://127.0.0.1:${(await dev(t, ONE_NODE)).port + 111}/media`;
  const [type, body] = OBJECTS.image;
  await put(bucket);
  for (const acl of ["public-read", "private"]) await put(`${bucket}/${acl}`, body, { "content-type": type, "x-amz-acl": acl });
  const page = await application(t);
  const images = `<img src="${bucket}/public-read"><img src="${bucket}/private?AWSAccessKeyId=any&Signature=any&Expires=9999999999">`;
  const localPage = page.url().replace("app.localhost", "localhost");
  await page.setContent(`${images}<form method="post" enctype="multipart/form-data" action="${bucket}">
    <input name="key" value="posted"><input name="file" value="a"><button>send</button></form>`);
  assert.deepEqual(await imageWidths(page), [7, 0]);
  const [response] = await Promise.all([page.waitForResponse(bucket), page.waitForURL(bucket), page.getByRole("button").click()]);
  assert.deepEqual([response.status(), (await fetch(`${bucket}/posted`)).status], [403, 404]);
  await page.goto(localPage);
  await page.setContent(images);
  assert.deepEqual(await imageWidths(page), [7, 7]);
});
