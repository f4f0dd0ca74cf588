// tus-js-client against a cluster: node tus.cjs ADDRESS ADDRESS

const assert = require("node:assert/strict");
const { randomBytes } = require("node:crypto");
const { Readable } = require("node:stream");
const { test } = require("node:test");
const tus = require("tus-js-client");

const { FLOTILLA_CA_FILE, FLOTILLA_TOKEN } = process.env;
const headers = FLOTILLA_TOKEN ? { Authorization: `Bearer ${FLOTILLA_TOKEN}` } : {};
const [first, second] = process.argv.slice(2).map((address) => `${FLOTILLA_CA_FILE ? "https" : "http"}://${address}/v1/files`);
const endpoint = `${first}/-/tus`;
const MIB = 1 << 20;
const data = randomBytes(9 * MIB + 17);

// Resolves with the finished upload. It retries nothing, so that every error shows.
function upload(source, options) {
  return new Promise((resolve, reject) => {
    const started = new tus.Upload(source, { endpoint, headers, retryDelays: null, onError: reject, onSuccess: () => resolve(started), ...options });
    started.start();
  });
}

async function assertStored(path, expected) {
  const response = await fetch(`${second}/${path}`, { headers });
  assert.equal(response.status, 200);
  assert(expected.equals(Buffer.from(await response.arrayBuffer())), `${path} has other bytes`);
  return response;
}

for (const [name, options] of Object.entries({
  defaults: {},
  chunks: { chunkSize: 4 * MIB },
  "creation-with-upload": { uploadDataDuringCreation: true, chunkSize: 5 * MIB },
  "method-override": { overridePatchMethod: true },
  parallel: { parallelUploads: 3 },
  "trailing-slash": { endpoint: `${endpoint}/` },
})) {
  test(`uploads with ${name}`, async () => {
    await upload(data, { ...options, metadata: { filename: `${name} ä.bin`, filetype: "image/png" } });
    const response = await assertStored(`uploads/${encodeURIComponent(`${name} ä.bin`)}`, data);
    assert.equal(response.headers.get("content-type"), "image/png");
  });
}

test("uploads an empty file", async () => {
  await upload(Buffer.alloc(0), { metadata: { path: "tus-js/empty" } });
  await assertStored("tus-js/empty", Buffer.alloc(0));
});

test("uploads a stream of unknown length", async () => {
  const stream = Readable.from([data], { objectMode: false });
  await upload(stream, { uploadLengthDeferred: true, chunkSize: 4 * MIB, metadata: { path: "tus-js/stream" } });
  await assertStored("tus-js/stream", data);
});

// Resolves with the URL of an upload that was aborted during its second chunk.
function abortedUpload(path) {
  return new Promise((resolve, reject) => {
    const onProgress = (sent) => sent > 4 * MIB && started.abort().then(() => resolve(started.url));
    const started = new tus.Upload(data, { endpoint, headers, chunkSize: 4 * MIB, metadata: { path }, onProgress, onError: reject });
    started.start();
  });
}

test("resumes an aborted upload at another node", async () => {
  const uploadUrl = (await abortedUpload("tus-js/resumed")).replace(first, second);
  assert.equal((await fetch(`${second}/tus-js/resumed`, { headers })).status, 404);
  const offsets = [];
  const onBeforeRequest = (request) => request.getMethod() === "PATCH" && offsets.push(Number(request.getHeader("Upload-Offset")));
  // The aborted request may store its bytes after the HEAD, which costs one 409.
  await upload(data, { endpoint: null, uploadUrl, retryDelays: [0], onBeforeRequest });
  assert(offsets[0] >= 4 * MIB, `resumed at ${offsets}`);
  await assertStored("tus-js/resumed", data);
});

test("terminates an upload", async () => {
  const url = await abortedUpload("tus-js/terminated");
  await tus.Upload.terminate(url, { headers });
  assert.equal((await fetch(url, { method: "HEAD", headers: { ...headers, "Tus-Resumable": "1.0.0" } })).status, 404);
});
