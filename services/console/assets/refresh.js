// Keeps a page's live regions up to date by fetching the page again, and says so when that stops working.

import { describeFailure, parsePage } from "./api.js";
import { patch } from "./patch.js";

// The pause between polls, and its minimum as a multiple of a poll's duration, so that slow pages poll less often.
const PAUSE_MS = 1000;
const PAUSE_FACTOR = 4;
const PAUSE_MS_MAX = 10_000;
// The page counts as stale when a poll has taken this long.
const STALE_AFTER_MS = 4000;
const TIMEOUT_MS = 30_000;

const warning = document.getElementById("stale");
const regions = (root) => [...root.querySelectorAll("main [data-fresh]")];
let updatedAt = new Date();
let pollsStarted = 0;
// Replies can overtake each other, and an older one must not undo a newer.
let newestFinished = 0;

export const hasLiveRegions = () => regions(document).length > 0;

// Updates the live regions, or shows why it cannot.
export async function refresh() {
  const poll = ++pollsStarted;
  const overdue = setTimeout(() => {
    if (poll > newestFinished && warning.hidden) showStale("the node is slow to respond");
  }, STALE_AFTER_MS);
  const { page, reason } = await fetchPage().catch(() => ({ reason: "the node does not respond" }));
  clearTimeout(overdue);
  if (poll < newestFinished) return;
  newestFinished = poll;
  if (page) show(page);
  else showStale(reason);
}

async function fetchPage() {
  const response = await fetch(location.href, { headers: { accept: "text/html" }, signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (response.status === 401 || new URL(response.url).pathname.endsWith("/sign-in")) {
    return { reason: "your token is no longer valid. Reload the page to sign in" };
  }
  if (!response.ok) {
    const isGone = response.status === 404;
    for (const region of regions(document)) region.inert = isGone && region.id !== "page-error";
    return { reason: await describeFailure(response) };
  }
  return { page: parsePage(await response.text()) };
}

function show(page) {
  if (document.getElementById("page-error")) return location.reload();
  const pairs = regions(document).map((region) => [region, page.getElementById(region.id)]);
  if (pairs.some(([, fresh]) => !fresh)) return showStale("the page has changed. Reload it");
  for (const [region, fresh] of pairs) {
    region.inert = false;
    patch(region, fresh);
  }
  updatedAt = new Date();
  warning.hidden = true;
  document.body.classList.remove("stale");
}

function showStale(reason) {
  // An error page shows its reason already.
  if (document.getElementById("page-error")) return;
  const text = `Not updated since ${updatedAt.toLocaleTimeString()}: ${reason}`;
  if (warning.textContent !== text) warning.textContent = text;
  warning.hidden = false;
  document.body.classList.add("stale");
}

async function pollForever() {
  for (let durationMs = 0; ; ) {
    const pauseMs = Math.min(PAUSE_MS_MAX, Math.max(PAUSE_MS, PAUSE_FACTOR * durationMs));
    await new Promise((resolve) => setTimeout(resolve, pauseMs));
    const began = performance.now();
    if (!document.hidden) await refresh();
    durationMs = performance.now() - began;
  }
}

if (hasLiveRegions()) pollForever();
