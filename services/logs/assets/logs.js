// The live tail of the Logs page. The node renders each line, so this script never turns a line's text into markup.

// Older lines leave the page, so that it stays fast.
const LINES_MAX = 1000;
const RETRY_DELAY_MS = 2000;
// Between two polls, so that a flood of lines does not freeze the page.
const POLL_DELAY_MS = 250;

const button = document.getElementById("logs-live");
const status = document.getElementById("logs-status");
const lines = document.getElementById("logs-lines");
const totalNote = Object.assign(document.createElement("span"), { className: "soft", textContent: " before the live tail" });
let cursor = button?.dataset.cursor;
let following = null;

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

function setLive(isLive) {
  following?.abort();
  following = isLive ? new AbortController() : null;
  button.setAttribute("aria-pressed", String(isLive));
  status.textContent = "";
  const url = new URL(location.href);
  if (isLive) url.searchParams.set("live", "true");
  else url.searchParams.delete("live");
  history.replaceState(null, "", url);
  // A new search stays live.
  document.getElementById("logs-stays-live").disabled = !isLive;
  if (isLive) follow(following.signal);
}

async function follow(signal) {
  while (!signal.aborted) {
    try {
      if (!document.hidden) await poll(signal);
      await pause(POLL_DELAY_MS);
    } catch (error) {
      if (signal.aborted) return;
      status.textContent = `Trying again: ${error.message}`;
      await pause(RETRY_DELAY_MS);
    }
  }
}

async function poll(signal) {
  // Relative to this script, so that it also works below a proxy's prefix.
  const url = new URL(`../rows?${button.dataset.query}`, import.meta.url);
  url.searchParams.set("after", cursor);
  const response = await fetch(url, { signal });
  const page = await response.json();
  if (!response.ok) throw new Error(page.detail);
  cursor = page.cursor;
  status.textContent = "";
  if (page.html === "") return;
  lines.insertAdjacentHTML("afterbegin", page.html);
  lines.hidden = false;
  document.querySelector(".logs-bar > p:has(b)")?.append(totalNote);
  document.querySelector(".logs-empty")?.remove();
  if (lines.children.length <= LINES_MAX) return;
  while (lines.children.length > LINES_MAX) lines.lastElementChild.remove();
  // Paging continues below the oldest line that is still shown.
  const older = document.getElementById("logs-older");
  older.search = `${button.dataset.query}&before=${lines.lastElementChild.dataset.position}`;
  older.hidden = false;
}

if (button) {
  // So that a field's filter stays live too.
  lines.addEventListener("click", ({ target }) => {
    if (target.matches(".logs-fields a")) target.search = target.search.replace("&live=true", "") + (following ? "&live=true" : "");
  });
  button.addEventListener("click", () => setLive(following === null));
  if (new URL(location.href).searchParams.get("live") === "true") setLive(true);
}
