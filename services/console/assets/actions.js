// Runs the actions that `ActionForm` in libs/service-kit/host renders: opens the dialog, and sends one request to the HTTP API.

import { describeFailure, nodeUrl, parseBody, parsePage } from "./api.js";
import { isShown, openDialog, showCommand } from "./dialog.js";
import { showDiff } from "./diff.js";
import { atPointer, buildCommand, buildRequest, fillUrl, readFields, toggleConditionalFields } from "./fields.js";
import { patch } from "./patch.js";
import { hasLiveRegions, refresh } from "./refresh.js";

// Longer than the node's own timeouts, which give a better reason.
const TIMEOUT_MS = 90_000;
// A preview waits for this pause in typing.
const PREVIEW_DELAY_MS = 250;

document.addEventListener("click", ({ target }) => {
  const template = target.closest(".action > button")?.nextElementSibling;
  if (!template) return;
  const form = openDialog(template, send);
  const request = JSON.parse(form.dataset.request);
  let preview;
  const update = () => {
    offerConfirmation(form, undefined);
    toggleConditionalFields(form);
    showCommand(form, buildCommand(request, readFields(form)));
    for (const box of form.querySelectorAll("textarea + .diff")) {
      showDiff(box, box.previousElementSibling.defaultValue, box.previousElementSibling.value);
    }
    preview?.abort();
    if (request.preview) showPreview(form, request.preview, (preview = new AbortController()).signal);
  };
  form.addEventListener("input", update);
  update();
});

async function showPreview(form, url, signal) {
  const box = form.querySelector("[data-preview]");
  await new Promise((resolve) => setTimeout(resolve, PREVIEW_DELAY_MS));
  try {
    const response = await fetch(nodeUrl(fillUrl(url, readFields(form))), { headers: { accept: "text/html" }, signal });
    if (!response.ok) throw new Error(await describeFailure(response));
    patch(box, parsePage(await response.text()).getElementById("preview"));
  } catch (error) {
    if (!signal.aborted) box.textContent = `No preview: ${error.message}`;
  }
}

// Returns true if the dialog shows a result.
async function send(form) {
  const [request, fields] = [JSON.parse(form.dataset.request), readFields(form)];
  const { path, options } = buildRequest(request, fields);
  const { confirmation } = form.dataset;
  const target = confirmation ? `${path}${path.includes("?") ? "&" : "?"}confirm=${encodeURIComponent(confirmation)}` : path;
  const lost = () => {
    throw new Error("The node did not respond. The action may have taken effect: check before you repeat it.");
  };
  // Closing the dialog does not cancel a request that is in flight.
  const close = form.querySelector("[data-close]");
  close.textContent = "Close";
  const response = await fetch(nodeUrl(target), { ...options, signal: AbortSignal.timeout(TIMEOUT_MS) }).catch(lost);
  if (isProxyFailure(response)) lost();
  if (!response.ok) {
    close.textContent = "Cancel";
    const problem = parseBody(await response.clone().text().catch(lost));
    if (problem?.code === "confirmation_required") {
      offerConfirmation(form, problem.confirmation);
      throw new Error(`Nothing has changed yet, because ${problem.loss}.`);
    }
    throw new Error(await describeFailure(response).catch(lost));
  }
  const body = parseBody(await response.text().catch(lost));
  if (request.result !== null) {
    showResult(form, resultOf(request, body), request.warnings && atPointer(body, request.warnings));
    return true;
  }
  // Leaving the page would discard whatever the user began after closing the dialog.
  if (!isShown(form) || (request.next === null && hasLiveRegions())) return refresh();
  if (request.next === null) location.reload();
  else location.assign(nodeUrl(fillUrl(request.next, fields, body)));
  // The dialog stays busy until the next page replaces this one, so that the action cannot be sent twice.
  await new Promise((resolve) => addEventListener("pageshow", resolve, { once: true }));
}

// Makes the form's button confirm the loss with this id; without an id, gives it back its own label.
function offerConfirmation(form, id) {
  const button = form.querySelector("[type=submit]");
  button.dataset.label ??= button.textContent;
  button.dataset.style ??= button.className;
  button.textContent = id ? "Accept the loss" : button.dataset.label;
  button.className = id ? "danger" : button.dataset.style;
  form.dataset.confirmation = id ?? "";
  // A second Enter must not accept what the user has not read.
  if (id) form.querySelector("[data-close]").focus();
}

// The node's own failures are JSON, and say whether they may have taken effect.
const isProxyFailure = ({ status, headers }) => [502, 504].includes(status) && !headers.get("content-type")?.includes("json");

function resultOf({ result, variables }, body) {
  const hasVariables = variables.length > 0 && variables.every(([, pointer]) => atPointer(body, pointer));
  return hasVariables ? variables.map(([name, pointer]) => `${name}=${atPointer(body, pointer)}`).join("\n") : atPointer(body, result);
}

function showResult(form, value, warnings) {
  const text = typeof value === "string" ? value : JSON.stringify(value ?? null, null, 2);
  const box = form.querySelector("[data-result]");
  box.querySelector("pre").textContent = text.startsWith("/") ? location.origin + nodeUrl(text) : text;
  for (const textContent of warnings ?? []) box.append(Object.assign(document.createElement("p"), { className: "warning", textContent }));
  box.hidden = false;
  for (const part of form.querySelectorAll(".field, [data-preview], [data-command], [type=submit]")) part.hidden = true;
  box.querySelector("button").focus();
}
