// @ts-check
// Clusters for tests in a browser: `flotilla dev`, or three `flotilla server`, on ports of their own. Each ends with its test.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as pause } from "node:timers/promises";

/** @typedef {import("node:child_process").ChildProcess} ChildProcess */
/** @typedef {import("node:test").TestContext} TestContext */

const binary = process.argv[2];
assert(binary, "the flotilla binary's path is missing");

// Below the ephemeral port range.
const PORTS = { first: 20_000, last: 31_000 };
// Above its base port, `flotilla dev` takes a block of ten for HTTP, for the peers and for each listener.
const PORT_BLOCKS = Array.from({ length: 17 }, (_, block) => 10 * block);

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
 * @returns {Promise<{ url: (node: number) => string }>}
 */
export async function dev(t) {
  const port = await freePort();
  const cluster = spawn(binary, ["dev", "--port", String(port)], { stdio: ["ignore", "pipe", "ignore"] });
  t.after(() => end(cluster, "SIGTERM"));
  let isReady = false;
  for await (const line of createInterface({ input: cluster.stdout })) {
    isReady = line.startsWith("ready: ");
    if (isReady) break;
  }
  if (!isReady) throw new Error("flotilla dev ended before it was ready: see what it says on the command line");
  return { url: (node) => `http://127.0.0.1:${port + node}` };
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
