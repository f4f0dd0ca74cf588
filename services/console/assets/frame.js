// The controls around every page: the menu of a phone, the search shortcut, and buttons that copy.

import { decorate } from "./patch.js";

const COPIED_MS = 1500;

const menu = document.getElementById("menu");
const setMenuOpen = (isOpen) => menu.setAttribute("aria-expanded", isOpen);
menu.addEventListener("click", () => setMenuOpen(menu.getAttribute("aria-expanded") !== "true"));

// In a low window the sidebar scrolls. `scrollIntoView` would also move the start of the tab order.
const sidebar = document.querySelector(".sidebar");
const current = sidebar.querySelector("[aria-current]");
if (current && current.getBoundingClientRect().bottom > innerHeight) sidebar.scrollTop = current.offsetTop - innerHeight / 2;

document.addEventListener("keydown", (event) => {
  if (event.key === "Escape") setMenuOpen(false);
  const isTyping = event.target.closest("input, textarea, select, dialog");
  if (event.key !== "/" || event.ctrlKey || event.metaKey || isTyping) return;
  event.preventDefault();
  const search = document.getElementById("site-search");
  search.focus();
  search.select();
});

document.addEventListener("click", async ({ target }) => {
  if (!target.matches("[data-copy]")) return;
  const text = target.previousElementSibling;
  try {
    await navigator.clipboard.writeText(text.textContent);
    target.textContent = "Copied";
  } catch {
    // Browsers offer the clipboard API only over HTTPS and on loopback.
    getSelection().selectAllChildren(text);
    target.textContent = document.execCommand("copy") ? "Copied" : "Selected";
  }
  setTimeout(() => (target.textContent = "Copy"), COPIED_MS);
});

decorate(document);
