// Refreshes data-fresh elements while the page is visible. The node renders them; this script never turns text into markup.

// The pause between polls, and its minimum as a multiple of a poll's duration, so that slow pages poll less often.
const PAUSE_MS = 1000;
const PAUSE_FACTOR = 8;
const TIMEOUT_MS = 10_000;

// The last HTML that the node sent for each element.
const shown = new WeakMap();

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const isAtEnd = (box) => box.scrollHeight - box.scrollTop - box.clientHeight < 8;

// Replaces the content. A log keeps its scroll position, or stays at the end if it was there.
function renew(old, fresh) {
  const boxes = [...old.querySelectorAll("pre")].map((box) => (isAtEnd(box) ? null : box.scrollTop));
  const buttons = [...old.querySelectorAll("button")];
  const pressed = buttons.indexOf(document.activeElement);
  const word = buttons[pressed]?.textContent;
  old.replaceChildren(...fresh.childNodes);
  old.querySelectorAll("pre").forEach((box, place) => (box.scrollTop = boxes[place] ?? box.scrollHeight));
  const next = old.querySelectorAll("button")[pressed];
  if (next?.textContent === word) next?.focus({ preventScroll: true });
}

async function poll() {
  const answer = await fetch(location.href, { headers: { accept: "text/html" }, signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!answer.ok) return;
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  for (const old of document.querySelectorAll("[data-fresh]")) {
    const fresh = page.getElementById(old.id);
    const text = fresh?.innerHTML;
    // Skip an element with an open section: the user may be about to click in it.
    if (text === undefined || text === shown.get(old) || old.querySelector("details[open]")) continue;
    shown.set(old, text);
    renew(old, fresh);
  }
}

for (;;) {
  const began = performance.now();
  // The console's script handles an unresponsive node.
  if (!document.hidden) await poll().catch(() => {});
  await pause(Math.max(PAUSE_MS, PAUSE_FACTOR * (performance.now() - began)));
}
