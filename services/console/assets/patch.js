// Updates part of a page in place. The node renders all markup; no script turns text into markup.

// Attributes that the page sets itself.
const LOCAL_ATTRIBUTES = ["open", "aria-busy", "data-column"];

const isAtEnd = (box) => box.scrollHeight - box.scrollTop - box.clientHeight < 8;

// Makes the children of `region` equal to those of `fresh`, and keeps focus, selection, scroll positions and open sections.
export function patch(region, fresh) {
  const scrolledBack = new Set([...region.querySelectorAll("[data-follow]")].filter((box) => !isAtEnd(box)));
  patchChildren(region, fresh);
  decorate(region, scrolledBack);
}

// Names each cell's column, for tables that become cards on a phone, and scrolls output to its end.
export function decorate(region, scrolledBack = new Set()) {
  for (const table of region.querySelectorAll("table.cards")) {
    const names = [...table.tHead.rows[0].cells].map((cell) => (cell.querySelector(".unseen") ? "" : cell.textContent));
    for (const row of table.tBodies[0].rows) {
      for (const cell of row.cells) cell.dataset.column = cell.colSpan > 1 ? "" : (names[cell.cellIndex] ?? "");
    }
  }
  for (const box of region.querySelectorAll("[data-follow]")) {
    if (!scrolledBack.has(box)) box.scrollTop = box.scrollHeight;
  }
}

// What identifies an element among its siblings.
function keyOf(node) {
  const name = node.dataset?.name ?? node.getAttribute?.("id") ?? (node.matches?.(".wide") ? node.ariaLabel : null);
  return name === null ? null : `${node.nodeName} ${name}`;
}

function patchChildren(old, fresh) {
  const freshKeys = new Set([...fresh.children].map(keyOf));
  const keyed = new Map();
  // Obsolete elements go first. Otherwise all later ones would move, and a moved element loses the focus.
  for (const child of [...old.children]) {
    const key = keyOf(child);
    if (key === null) continue;
    if (freshKeys.has(key) && !keyed.has(key)) keyed.set(key, child);
    else child.remove();
  }
  let cursor = old.firstChild;
  const removeAtCursor = () => {
    const obsolete = cursor;
    cursor = cursor.nextSibling;
    obsolete.remove();
  };
  for (const next of [...fresh.childNodes]) {
    const key = keyOf(next);
    const fitsCursor = cursor?.nodeName === next.nodeName && keyOf(cursor) === null;
    const same = key === null ? fitsCursor && cursor : keyed.get(key);
    if (!same) {
      old.insertBefore(next, cursor);
      continue;
    }
    if (keyed.delete(key)) while (keyOf(cursor) === null) removeAtCursor();
    if (same === cursor) cursor = cursor.nextSibling;
    else old.insertBefore(same, cursor);
    patchNode(same, next);
  }
  while (cursor) removeAtCursor();
}

function patchNode(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    // Appending keeps a selection in growing output.
    if (!fresh.data.startsWith(old.data)) old.data = fresh.data;
    else if (fresh.length > old.length) old.appendData(fresh.data.slice(old.length));
    return;
  }
  for (const { name, value } of fresh.attributes) {
    if (name !== "open" && old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  for (const { name } of [...old.attributes]) {
    if (!LOCAL_ATTRIBUTES.includes(name) && !fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  if (old instanceof HTMLTemplateElement) old.content.replaceChildren(fresh.content);
  else patchChildren(old, fresh);
}
