// What a page does beyond showing itself: it puts fresh views in place as the node sends them, lets what moved be seen
// moving, and goes on with another node when its own is gone. The node renders every view; no text is made into markup
// here.

// The node sends something at least every second. So long without a word, and it is gone.
const SILENCE_MS = 3500;
// A node that only lost a connection is back by then.
const PATIENCE_MS = 1200;
// Time to read where the page goes.
const READING_MS = 1300;
// Between two orders of one form.
const REST_MS = 500;
// A node that takes longer to answer is not worth going to.
const ANSWER_MS = 1500;

// Where the node's paths begin: "/", or a proxy's prefix.
const ROOT = new URL("..", import.meta.url).pathname;

const page = document.body.dataset;
const live = document.getElementById("live");
const notice = document.getElementById("notice");
const through = document.getElementById("through");
let nodes = JSON.parse(page.nodes);
let stream = null;
let openedAt = 0;
let heardAt = 0;
let lostAt = null;
let isLeaving = false;
let isChanged = false;
let said = "";

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const now = () => performance.now();

// The stream from the own node.

function listen() {
  stream?.close();
  openedAt = now();
  const opened = (stream = new EventSource(page.live));
  opened.addEventListener("view", (event) => {
    heard();
    show(JSON.parse(event.data));
  });
  opened.addEventListener("nodes", (event) => {
    nodes = JSON.parse(event.data);
  });
  opened.addEventListener("beat", heard);
  opened.onerror = () => {
    opened.close();
    if (opened === stream) lose();
  };
}

function heard() {
  heardAt = now();
  through.classList.add("live");
  if (lostAt !== null) found();
}

function found() {
  lostAt = null;
  document.body.classList.remove("lost");
  say();
}

function lose() {
  if (lostAt !== null || isLeaving || document.hidden) return;
  lostAt = now();
  through.classList.remove("live");
  seek();
}

// Another node, where the own one does not come back.

async function seek() {
  while (lostAt !== null) {
    await pause(400);
    if (lostAt === null || isLeaving) return;
    if (stream.readyState === EventSource.CLOSED || now() - openedAt > SILENCE_MS) listen();
    if (now() - lostAt < PATIENCE_MS) continue;
    document.body.classList.add("lost");
    if (notice.hidden) say(`Node ${page.node} does not answer.`);
    const next = await firstToAnswer();
    if (lostAt === null || isLeaving) return;
    if (next === null) {
      const others = nodes.filter((node) => String(node.id) !== page.node).map((node) => node.http);
      const tried = others.length ? `, and from here neither does ${others.join(" or ")}` : "";
      say(`Node ${page.node} does not answer${tried}. This page tries on.`);
      await pause(READING_MS);
    } else if (isChanged) {
      say(`Node ${page.node} does not answer. What you typed is only on this page: copy it, then `, next);
      await pause(READING_MS);
    } else {
      say(`Node ${page.node} does not answer. Going on with node ${next.id} …`);
      await pause(READING_MS);
      if (lostAt === null) return;
      isLeaving = true;
      location.replace(at(next));
    }
  }
}

// Nodes refuse to tell another origin's page anything. That one answers at all is enough; the first in the list that
// does so gets a head start.
async function firstToAnswer() {
  const others = nodes.filter((node) => String(node.id) !== page.node);
  const asked = others.map(async (node, place) => {
    await pause(place * 150);
    const signal = AbortSignal.timeout(ANSWER_MS);
    await fetch(`${location.protocol}//${node.http}/healthz`, { mode: "no-cors", cache: "no-store", signal });
    return node;
  });
  return Promise.any(asked).catch(() => null);
}

// The same view at another node, which is told whom it stands in for, as far down as it is read here.
function at(node) {
  const url = new URL(location.href);
  url.searchParams.set("instead-of", page.node);
  url.searchParams.set("down", Math.round(scrollY));
  return `${location.protocol}//${node.http}/${url.pathname.slice(ROOT.length)}${url.search}${url.hash}`;
}

function say(text = "", next = null) {
  const what = `${text} ${next?.id}`;
  if (what === said) return;
  said = what;
  notice.textContent = text;
  notice.hidden = text === "";
  if (next !== null) {
    const link = document.createElement("a");
    link.href = at(next);
    link.textContent = `go on with node ${next.id}`;
    notice.append(link, ".");
  }
}

// Fresh views.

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
  renew(live, fresh.content);
  // A button that its own press made vanish leaves the keyboard to the one in its place.
  if (!focused?.isConnected) form?.querySelector("button")?.focus({ preventScroll: true });
  if (places.size > 0) fly(places);
}

// Makes the children of `old` those of `fresh`, and keeps each element that can stay: with it stay focus, selection and
// what is scrolled or open.
function renew(old, fresh) {
  const named = new Map();
  for (const child of old.children) if (child.dataset.name) named.set(child.dataset.name, child);
  let at = old.firstChild;
  for (const next of [...fresh.childNodes]) {
    const name = next.dataset?.name;
    const same = name ? named.get(name) : at?.nodeName === next.nodeName && !at.dataset?.name ? at : undefined;
    if (!same) {
      old.insertBefore(next, at);
      continue;
    }
    if (same === at) at = at.nextSibling;
    else old.insertBefore(same, at);
    if (same.nodeType === Node.ELEMENT_NODE) {
      renewAttributes(same, next);
      renew(same, next);
    } else if (same.data !== next.data) {
      same.data = next.data;
    }
  }
  while (at) {
    const gone = at;
    at = at.nextSibling;
    gone.remove();
  }
}

// What the page itself sets.
const OWN = ["open", "aria-busy"];

function renewAttributes(old, fresh) {
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const { name } of [...old.attributes]) {
    if (!OWN.includes(name) && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
}

// What is shown by another element than before has moved: it comes from where it was.
function fly(places) {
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

// Forms that change something elsewhere than on this page are sent without leaving it. A form rests for a moment after
// each answer: its buttons may have become others below a finger that presses twice.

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
    if (lostAt === null) say(problem.detail);
  } catch {
    // The node that was asked may have been told to stop: the stream notices.
  }
  await pause(REST_MS);
  form.removeAttribute("aria-busy");
});

// What opens is what somebody wants to go on with: a field to fill in, or the way back from a deletion.

document.addEventListener(
  "toggle",
  ({ target }) => {
    if (target.open) target.querySelector("input:not([type=hidden]), a")?.focus();
  },
  true,
);

// What is typed is not lost by a slip: the browser asks before it leaves.

document.addEventListener("input", (event) => {
  if (event.target.closest("[data-keeps]")) isChanged = true;
});
document.addEventListener("submit", (event) => {
  if (event.target.dataset.keeps === undefined) return;
  // Nobody is there to take it.
  if (lostAt !== null) event.preventDefault();
  else isChanged = false;
});
addEventListener("beforeunload", (event) => {
  if (isChanged) event.preventDefault();
});

// A page that is not looked at asks for nothing.

document.addEventListener("visibilitychange", () => {
  if (document.hidden) {
    stream.close();
    if (lostAt !== null) found();
  } else {
    heardAt = now();
    listen();
  }
});
addEventListener("pagehide", () => {
  isLeaving = true;
  stream.close();
});
addEventListener("pageshow", (event) => {
  if (!event.persisted) return;
  isLeaving = false;
  heardAt = now();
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
heardAt = now();
listen();
setInterval(() => {
  if (document.hidden || lostAt !== null || now() - heardAt < SILENCE_MS) return;
  stream.close();
  lose();
}, 500);
