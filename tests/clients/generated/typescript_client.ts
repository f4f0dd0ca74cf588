// Each feature of the store works through the types that openapi-typescript generates, with the client of the manual's example.

import assert from "node:assert/strict";
import { client } from "./example.js";
import type { components } from "./flotilla.js";

type Problem = components["schemas"]["Problem"];

async function data<T>(request: Promise<{ data?: T; error?: Problem }>): Promise<T> {
  const { data, error } = await request;
  assert.equal(error, undefined);
  return data as T;
}

const KEY = "/v1/kv/{key}";
const bytes = Uint8Array.from({ length: 256 }, (_, byte) => byte);

// Keys, binary values, conditions and errors.
const path = { key: "ts/ä ?#%+/../b" };
const created = await client.PUT(KEY, { params: { path, header: { "If-None-Match": "*" } }, body: bytes as never });
assert.equal(created.response.status, 201);
assert.deepEqual(new Uint8Array(await data(client.GET(KEY, { params: { path }, parseAs: "arrayBuffer" }))), bytes);
const header = { "If-Match": created.response.headers.get("etag")! };
await data(client.POST(KEY, { params: { path, header }, body: "more" }));
const stale = await client.DELETE(KEY, { params: { path, header } });
assert.deepEqual([stale.error?.code, stale.error?.version], ["version_mismatch" satisfies Problem["code"], 2]);

// Batches and scans.
const operations = ["a", "b"].map((name) => ({ op: "put" as const, key: `ts/scan/${name}`, value: name }));
const { answers } = await data(client.POST("/v1/batch", { body: { operations } }));
assert.deepEqual(answers.map((answer) => answer.status), [201, 201]);
const first = await data(client.GET("/v1/kv", { params: { query: { prefix: "ts/scan/", limit: 1 } } }));
const last = await data(client.GET("/v1/kv", { params: { query: { prefix: "ts/scan/", cursor: first.cursor! } } }));
assert.deepEqual([last.keys[0].value, last.cursor], ["b", null]);

// Leases, TTLs and watches.
const { lease } = await data(client.POST("/v1/leases", { params: { query: { ttl: 600_000 } } }));
await data(client.PUT(KEY, { params: { path: { key: "ts/leased" }, query: { lease }, header: { "If-Lease": lease } }, body: "v" }));
await data(client.POST("/v1/leases/{lease}/keepalive", { params: { path: { lease } } }));
let { token } = await data(client.GET("/v1/watch", { params: { query: { prefix: "ts/", wait: 0 } } }));
await data(client.PUT(KEY, { params: { path: { key: "ts/ttl" }, query: { ttl: 1 } }, body: "v" }));
await data(client.DELETE("/v1/leases/{lease}", { params: { path: { lease } } }));
const remaining = new Set(["ts/leased", "ts/ttl"]);
while (remaining.size > 0) {
  const next = await data(client.GET("/v1/watch", { params: { query: { prefix: "ts/", from: token, wait: 60_000 } } }));
  assert.notEqual(next.changes.length, 0);
  next.changes.filter((change) => change.type === "delete").forEach((change) => remaining.delete(change.key));
  token = next.token;
}

// Sequences and tokens.
const job = await data(client.POST("/v1/sequences/{key}", { params: { path: { key: "ts/jobs/" } }, body: "job" }));
assert.equal(job.key, "ts/jobs/0000000001");
const made = await data(client.POST("/v1/tokens", { body: { name: "ts", role: "read" } }));
const denied = await client.DELETE(KEY, { params: { path }, headers: { Authorization: `Bearer ${made.token}` } });
assert.equal(denied.error?.code, "forbidden");
console.log("openapi-typescript: ok");
