// The page's one modal dialog. It holds a copy of an action's form, which live updates therefore never touch.

// Characters that steer a terminal or reorder a line.
const CONTROL_CHARACTERS = /(?![\n\t])[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;

const dialog = document.getElementById("action");
// Forms whose error or result arrived after the user closed them. They wait for the dialog to close: replacing its form would
// put another object's button under the pointer, or discard a secret.
const lateForms = [];

// Shows the form of `template`, and returns it. `run(form)` performs the action: the dialog shows its error, or else closes
// unless it returns true.
export function openDialog(template, run) {
  const form = document.importNode(template.content.firstElementChild, true);
  const alert = form.querySelector("[role=alert]");
  form.querySelector("[data-close]").addEventListener("click", () => dialog.close());
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    if (form.hasAttribute("aria-busy")) return;
    form.setAttribute("aria-busy", "true");
    alert.hidden = true;
    let staysOpen = true;
    try {
      staysOpen = (await run(form)) === true;
    } catch (error) {
      alert.textContent = error.message;
      alert.hidden = false;
    }
    form.removeAttribute("aria-busy");
    if (isShown(form)) {
      if (!staysOpen) dialog.close();
    } else if (staysOpen) {
      lateForms.push(form);
      showLateForm();
    }
  });
  show(form);
  return form;
}

// Asks before a page's own script runs a destructive action.
export function confirmAction({ title, description, label, command, run }) {
  const form = openDialog(document.querySelector("#confirmation template"), async () => {
    await run();
  });
  form.querySelector("h2").textContent = title;
  form.querySelector("h2 + p").textContent = description;
  showCommand(form, command);
  form.querySelector("[type=submit]").textContent = label;
}

// Shows a command whose words are quoted by `shellQuote`, so any control character is within single quotes. No argument can
// contain NUL: a shell would drop it and name another object.
export function showCommand(form, command) {
  const box = form.querySelector("[data-command]");
  const escape = (character) => `'$'${encodeURIComponent(character).replaceAll("%", "\\x")}''`;
  box.hidden = command === "" || command.includes("\0");
  box.querySelector("pre").textContent = command.replace(CONTROL_CHARACTERS, escape);
}

export const isShown = (form) => dialog.open && form.isConnected;

function show(form) {
  dialog.replaceChildren(form);
  if (!dialog.open) dialog.showModal();
}

function showLateForm() {
  if (dialog.open || lateForms.length === 0) return;
  show(lateForms.shift());
  // A key that was meant for the page must neither repeat the action nor dismiss its outcome.
  Object.assign(dialog.querySelector("h2"), { tabIndex: -1 }).focus();
}

// The double click or held key that opened the dialog must not also confirm it.
dialog.addEventListener("click", (event) => {
  if (event.detail > 1 && event.target.matches("[type=submit]")) event.preventDefault();
});
dialog.addEventListener("keydown", (event) => {
  if (event.repeat && event.key === "Enter" && !event.target.matches("textarea")) event.preventDefault();
});

// A secret must not stay in the page.
dialog.addEventListener("close", () => {
  if (!dialog.open) dialog.replaceChildren();
  showLateForm();
});
