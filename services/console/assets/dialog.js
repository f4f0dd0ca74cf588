// The page's one modal dialog. It holds a copy of an action's form, which live updates therefore never touch.

const dialog = document.getElementById("action");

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
    // The user may have closed the dialog meanwhile, and must still see an error or a new secret.
    if (staysOpen) show(form);
    else if (form.isConnected) dialog.close();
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
  form.querySelector("[data-command] pre").textContent = command;
  form.querySelector("[type=submit]").textContent = label;
}

function show(form) {
  if (!form.isConnected) dialog.replaceChildren(form);
  if (!dialog.open) dialog.showModal();
}

// A secret must not stay in the page.
dialog.addEventListener("close", () => {
  if (!dialog.open) dialog.replaceChildren();
});
