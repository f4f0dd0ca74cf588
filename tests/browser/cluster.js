// @ts-check
// Clusters for tests in a browser: `flotilla dev`, or three `flotilla server`, on ports of their own. Each ends with its test.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { dirname, join, resolve } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";
import { promisify } from "node:util";
import { NOT_APPLIED, repeatAfter } from "./overload.js";

/** @typedef {import("node:child_process").ChildProcess} ChildProcess */
/** @typedef {import("node:test").TestContext} TestContext */

const binary = process.argv[2];
assert(binary, "the flotilla binary's path is missing");

// Below the ephemeral port range.
const PORTS = { first: 20_000, last: 31_000 };
// Above its base port, `flotilla dev` takes a block of ten for HTTP, for the peers and for each listener.
const PORT_BLOCKS = Array.from({ length: 19 }, (_, block) => 10 * block);
// How much of its log a failed start reports.
const LOG_LENGTH_MAX = 4000;

/**
 * A base port above which three nodes' ports are free; `FLOTILLA_TEST_PORT` overrides it.
 * @returns {Promise<number>}
 */
async function freePort() {
  const wanted = process.env.FLOTILLA_TEST_PORT;
  if (wanted) return Number(wanted);
  for (;;) {
    const port = PORTS.first + Math.floor(Math.random() * (PORTS.last - PORTS.first));
    const taken = PORT_BLOCKS.flatMap((from) => [from + 1, from + 2, from + 3]).map((above) => isFree(port + above));
    if ((await Promise.all(taken)).every(Boolean)) return port;
  }
}

/** @param {number} port */
async function isFree(port) {
  const server = createServer().listen(port, "127.0.0.1");
  const isOurs = await once(server, "listening").then(
    () => true,
    () => false,
  );
  server.close();
  return isOurs;
}

/**
 * `flotilla dev`, once it is ready.
 * @param {TestContext} t
 * @param {string[]} [options] further options
 * @param {string} [token] for `api` and `sh`
 */
export async function dev(t, options = [], token = "") {
  const port = await repeatAfter(/is not ready after/, () => startDev(t, options));
  const url = (/** @type {number} */ node) => `http://127.0.0.1:${port + node}`;
  return { url, port, ...clients(url(1), token) };
}

/**
 * Returns the base port. `flotilla dev` exits if its nodes are not ready within 30 s.
 * @param {TestContext} t
 * @param {string[]} options
 */
async function startDev(t, options) {
  const port = await freePort();
  const cluster = spawn(binary, ["dev", "--port", String(port), ...options], { stdio: ["ignore", "pipe", "pipe"] });
  t.after(() => end(cluster, "SIGTERM"));
  const closed = once(cluster, "close");
  let log = "";
  cluster.stderr.on("data", (chunk) => (log = (log + chunk).slice(-LOG_LENGTH_MAX)));
  for await (const line of createInterface({ input: cluster.stdout })) {
    if (line.startsWith("ready: ")) return port;
  }
  await closed;
  throw new Error(`flotilla dev ended before it was ready: ${log}`);
}

/**
 * The HTTP API and the command line of a node.
 * @param {string} url
 * @param {string} token
 */
function clients(url, token) {
  return {
    /**
     * The response's JSON or text. Throws unless the request succeeds.
     * @param {string} method
     * @param {string} path
     * @param {any} [body] text, bytes or a JSON value
     */
    async api(method, path, body) {
      const isJson = typeof body === "object" && !(body instanceof Uint8Array);
      const headers = { ...(isJson && { "content-type": "application/json" }), ...(token && { authorization: `Bearer ${token}` }) };
      return repeatAfter(NOT_APPLIED, async () => {
        const response = await fetch(url + path, { method, headers, body: isJson ? JSON.stringify(body) : body });
        const text = await response.text();
        assert(response.ok, `${method} ${path}: ${response.status} ${text}`);
        return text && response.headers.get("content-type")?.startsWith("application/json") ? JSON.parse(text) : text;
      });
    },
    /**
     * The output of a shell command. Throws unless it succeeds.
     * @param {string} command
     */
    async sh(command) {
      const PATH = `${dirname(resolve(binary))}:${process.env.PATH}`;
      const env = { ...process.env, PATH, FLOTILLA_NODES: new URL(url).host, FLOTILLA_TOKEN: token };
      const running = promisify(execFile)("bash", ["--norc", "-c", command], { env });
      running.child.stdin?.end();
      return (await running).stdout;
    },
  };
}

/**
 * Three nodes, each a process, once they are ready.
 * @param {TestContext} t
 * @param {(port: number) => string[]} [more] further options of a node, given a port of its own
 * @returns {Promise<{ url: (node: number) => string, kill: (node: number) => Promise<void> }>}
 */
export async function servers(t, more = () => []) {
  const port = await freePort();
  const data = await mkdtemp(join(tmpdir(), "flotilla-browser-"));
  const [http, peer] = [0, 100].map((above) => (/** @type {number} */ node) => `127.0.0.1:${port + above + node}`);
  const members = [1, 2, 3].map((node) => `${node}=${peer(node)}/${http(node)}`).join(",");
  const nodes = [1, 2, 3].map((node) => {
    const places = ["--data", join(data, `n${node}`), "--peer-listen", peer(node), "--http-listen", http(node)];
    const options = ["server", "--node", String(node), "--members", members, ...places, ...more(port + 50 + node)];
    return spawn(binary, options, { stdio: "ignore" });
  });
  const kill = async (/** @type {number} */ node) => end(nodes[node - 1], "SIGKILL");
  const url = (/** @type {number} */ node) => `http://${http(node)}`;
  t.after(async () => {
    await Promise.all([1, 2, 3].map(kill));
    await rm(data, { recursive: true, force: true });
  });
  for (const [index, process] of nodes.entries()) {
    while (!(await isReady(url(index + 1)))) {
      if (process.exitCode !== null) throw new Error(`node ${index + 1} ended with ${process.exitCode}`);
      await fetch(`${url(1)}/v1/cluster/founding?confirm=true&timeout=900`, { method: "POST" }).catch(() => null);
      await pause(50);
    }
  }
  return { url, kill };
}

/** @param {string} url */
async function isReady(url) {
  const answer = await fetch(`${url}/readyz`).catch(() => null);
  return answer?.ok ?? false;
}

/**
 * @param {ChildProcess} process
 * @param {NodeJS.Signals} signal
 */
async function end(process, signal) {
  if (process.exitCode !== null || process.signalCode !== null) return;
  const ended = once(process, "exit");
  process.kill(signal);
  await ended;
}
