// Live updates for the console: applies the views that the node sends, animates moved elements,
// and fails over to another node when its own is down. The node renders every view; this script never turns text into markup.

import "./actions.js";
import { ROOT } from "./api.js";
import "./frame.js";
import { patch } from "./patch.js";

// The node sends an event at least every second; after this much silence it counts as down.
const IDLE_TIMEOUT_MS = 3500;
// A node that only dropped the connection is back within this time.
const RECONNECT_TIMEOUT_MS = 1200;
// Time for the user to read the failover notice.
const NOTICE_MS = 1300;
// Minimum delay between two submissions of a form.
const SUBMIT_DELAY_MS = 500;
// Failover skips a node that takes longer to respond.
const PROBE_TIMEOUT_MS = 1500;

const page = document.body.dataset;
const live = document.getElementById("live");
const notice = document.getElementById("notice");
const through = document.getElementById("through");
let nodes = JSON.parse(page.nodes);
let stream = null;
let openedAt = 0;
let lastEventAt = 0;
let lostAt = null;
let isLeaving = false;
let isChanged = false;
let lastNotice = "";

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const now = () => performance.now();
const hasUnsavedInput = () => isChanged || document.querySelector("dialog[open]") !== null;

// The event stream from this page's node.

function listen() {
  stream?.close();
  // A browser has six connections per host, and tabs that were opened in the background would hold them all.
  if (document.hidden) return;
  openedAt = now();
  const opened = (stream = new EventSource(page.live));
  opened.addEventListener("view", (event) => {
    onEvent();
    show(JSON.parse(event.data));
  });
  opened.addEventListener("nodes", (event) => {
    nodes = JSON.parse(event.data);
  });
  opened.addEventListener("beat", onEvent);
  opened.onerror = () => {
    opened.close();
    if (opened === stream) onDisconnect();
  };
}

function onEvent() {
  lastEventAt = now();
  through.classList.add("live");
  if (lostAt !== null) onReconnect();
}

function onReconnect() {
  lostAt = null;
  document.body.classList.remove("lost");
  showNotice();
}

function onDisconnect() {
  if (lostAt !== null || isLeaving || document.hidden) return;
  lostAt = now();
  through.classList.remove("live");
  failOver();
}

// Failover, if this page's node does not come back.

async function failOver() {
  while (lostAt !== null) {
    await pause(400);
    if (lostAt === null || isLeaving) return;
    if (stream.readyState === EventSource.CLOSED || now() - openedAt > IDLE_TIMEOUT_MS) listen();
    if (now() - lostAt < RECONNECT_TIMEOUT_MS) continue;
    document.body.classList.add("lost");
    if (notice.hidden) showNotice(`Node ${page.node} does not answer.`);
    const [next, isRefused] = await Promise.all([firstToAnswer(), isSignedOut()]);
    if (lostAt === null || isLeaving) return;
    if (isRefused) {
      showNotice("This page is not updating: your token is no longer valid. Reload the page to sign in.");
      await pause(IDLE_TIMEOUT_MS);
    } else if (next === null) {
      const others = nodes.filter((node) => String(node.id) !== page.node).map((node) => node.http);
      const tried = others.length ? `, and from here neither does ${others.join(" or ")}` : "";
      showNotice(`Node ${page.node} does not answer${tried}. This page is not updating, and keeps trying.`);
      await pause(NOTICE_MS);
    } else if (hasUnsavedInput()) {
      showNotice(`Node ${page.node} does not answer. What you typed is only on this page: copy it, then `, next);
      await pause(NOTICE_MS);
    } else {
      showNotice(`Node ${page.node} does not answer. Going on with node ${next.id} …`);
      await pause(NOTICE_MS);
      if (lostAt === null) return;
      if (hasUnsavedInput()) continue;
      isLeaving = true;
      location.replace(at(next));
    }
  }
}

// An event stream does not reveal its status. Other nodes would refuse the token too, and leaving would close a dialog that
// may show the token's new secret.
async function isSignedOut() {
  const response = await fetch(`${ROOT}v1/spaces`, { signal: AbortSignal.timeout(PROBE_TIMEOUT_MS) }).catch(() => null);
  return response?.status === 401;
}

// Cross-origin responses are opaque, so any response counts as healthy. Nodes earlier in the list
// get a head start.
async function firstToAnswer() {
  const others = nodes.filter((node) => String(node.id) !== page.node);
  const probes = others.map(async (node, place) => {
    await pause(place * 150);
    const signal = AbortSignal.timeout(PROBE_TIMEOUT_MS);
    await fetch(`${location.protocol}//${node.http}/healthz`, { mode: "no-cors", cache: "no-store", signal });
    return node;
  });
  return Promise.any(probes).catch(() => null);
}

// The URL of this view on another node, with the failed node's id and the scroll position.
function at(node) {
  const url = new URL(location.href);
  url.searchParams.set("instead-of", page.node);
  url.searchParams.set("down", Math.round(scrollY));
  return `${location.protocol}//${node.http}/${url.pathname.slice(ROOT.length)}${url.search}${url.hash}`;
}

function showNotice(text = "", next = null) {
  const what = `${text} ${next?.id}`;
  if (what === lastNotice) return;
  lastNotice = what;
  notice.textContent = text;
  notice.hidden = text === "";
  if (next !== null) {
    const link = document.createElement("a");
    link.href = at(next);
    link.textContent = `go on with node ${next.id}`;
    notice.append(link, ".");
  }
}

// View updates.

function show(html) {
  const fresh = document.createElement("template");
  fresh.innerHTML = html;
  const places = new Map();
  const moving = matchMedia("(prefers-reduced-motion: reduce)").matches ? [] : live.querySelectorAll("[data-moves]");
  for (const element of moving) {
    places.set(element.dataset.moves, { element, rect: element.getBoundingClientRect() });
  }
  const focused = document.activeElement;
  const form = focused?.closest("#live form");
  patch(live, fresh.content);
  // If pressing a button removed it, focus its replacement.
  if (!focused?.isConnected) form?.querySelector("button")?.focus({ preventScroll: true });
  if (places.size > 0) animateMoves(places);
}

// An item that a different element now shows has moved: animate it from its old position.
function animateMoves(places) {
  const flights = [];
  for (const element of live.querySelectorAll("[data-moves]")) {
    const before = places.get(element.dataset.moves);
    if (before && before.element !== element) flights.push([element, before.rect]);
  }
  for (const [element] of flights) for (const flight of element.getAnimations()) flight.cancel();
  const measured = flights.map(([element, from]) => [element, from, element.getBoundingClientRect()]);
  for (const [element, from, to] of measured) {
    const start = `translate(${from.left - to.left}px, ${from.top - to.top}px)`;
    element.animate([{ transform: start }, { transform: "none" }], { duration: 650, easing: "cubic-bezier(.3,.7,.2,1)" });
  }
}

// Submits forms that act outside this page without navigating. A form ignores input briefly after
// each response, because a double click could hit a button that has changed.

document.addEventListener("submit", async (event) => {
  const form = event.target;
  if (form.dataset.stays === undefined) return;
  event.preventDefault();
  if (form.hasAttribute("aria-busy")) return;
  form.setAttribute("aria-busy", "true");
  const body = form.dataset.json ?? new URLSearchParams(new FormData(form, event.submitter));
  try {
    const answer = await fetch(form.getAttribute("action"), { method: "POST", body, headers: { accept: "application/json" } });
    const problem = answer.ok ? {} : await answer.json();
    if (lostAt === null) showNotice(problem.detail);
  } catch {
    // The request may have stopped this node; the event stream detects that.
  }
  await pause(SUBMIT_DELAY_MS);
  form.removeAttribute("aria-busy");
});

// Protects unsaved input: the browser asks for confirmation before leaving.

document.addEventListener("input", (event) => {
  if (event.target.closest("[data-keeps]")) isChanged = true;
});
document.addEventListener("submit", (event) => {
  if (event.target.dataset.keeps === undefined) return;
  // The node is down and cannot accept the form.
  if (lostAt !== null) event.preventDefault();
  else isChanged = false;
});
addEventListener("beforeunload", (event) => {
  if (isChanged) event.preventDefault();
});

// A hidden page sends no requests.

document.addEventListener("visibilitychange", () => {
  if (document.hidden) {
    stream?.close();
    if (lostAt !== null) onReconnect();
  } else {
    lastEventAt = now();
    listen();
  }
});
addEventListener("pagehide", () => {
  isLeaving = true;
  stream?.close();
});
addEventListener("pageshow", (event) => {
  if (!event.persisted) return;
  isLeaving = false;
  lastEventAt = now();
  listen();
});

document.documentElement.classList.add("js");
const address = new URL(location.href);
if (address.searchParams.has("instead-of")) {
  const down = Number(address.searchParams.get("down"));
  if (down > 0) scrollTo(0, down + (document.querySelector(".came")?.offsetHeight ?? 0));
  address.searchParams.delete("instead-of");
  address.searchParams.delete("down");
  history.replaceState(null, "", address);
}
lastEventAt = now();
listen();
setInterval(() => {
  if (document.hidden || lostAt !== null || now() - lastEventAt < IDLE_TIMEOUT_MS) return;
  stream?.close();
  onDisconnect();
}, 500);
