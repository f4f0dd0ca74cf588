// A modal form.

import { button, html } from "./dom.js";

export const TITLE_LENGTH_MAX = 120;

export const field = (label, control) => html("label", { class: "field" }, html("span", {}, label), control);

export const titleInput = (value, attributes) =>
  html("input", { value: value.slice(0, TITLE_LENGTH_MAX), required: true, pattern: ".*\\S.*", maxlength: TITLE_LENGTH_MAX, ...attributes });

// The dialog stays open, with the error's message, if `submit` fails.
export function openDialog({ title, content, action, submit }) {
  const problem = html("div", { class: "errors", role: "alert" });
  const onsubmit = async (event) => {
    event.preventDefault();
    if (form.hasAttribute("aria-busy")) return;
    form.setAttribute("aria-busy", "true");
    try {
      await submit();
      dialog.close();
    } catch (error) {
      problem.textContent = error.message;
    }
    form.removeAttribute("aria-busy");
  };
  const buttons = html("div", { class: "actions" }, html("button", { class: "primary" }, action), button("Cancel", () => dialog.close()));
  const form = html("form", { onsubmit }, html("h2", {}, title), content, problem, buttons);
  const dialog = html("dialog", { "aria-label": title, onclose: () => dialog.remove() }, form);
  document.getElementById("graphs").append(dialog);
  dialog.showModal();
}
