// The view of a dashboard. Each edit is saved at once, on condition that nobody else has saved in between.

import { createDashboard, deleteDashboard, isConflict, loadDashboard, saveDashboard } from "./dashboard-store.js";
import { field, openDialog, titleInput } from "./dialog.js";
import { button, html, iconButton, replaceKeepingFocus } from "./dom.js";
import { Panel } from "./panel.js";
import { BUILT_IN, navigate, showOnly, viewLink } from "./view.js";

const CONFLICT = "Somebody else has changed this dashboard. This is their version: repeat your change if it is missing.";

export class DashboardView {
  #header = html("header", {});
  #failure = html("div", { class: "errors", role: "alert" });
  #notice = html("p", { class: "outcome", role: "status" });
  #grid = html("div", { class: "panels" });
  element = html("div", { class: "dashboard", onpointerdown: (event) => this.#waitForClick(event) }, this.#header, this.#failure, this.#notice, this.#grid);
  #name;
  #view;
  // { name, revision, dashboard } as last read or written.
  #stored;
  // A { key, element, header, panel } for each panel.
  #cards = [];
  #isEditing = false;
  #isClosed = false;
  // Reads and edits run in order, so that an old read cannot replace a newer edit.
  #queue = Promise.resolve();
  #queued = 0;

  constructor(name) {
    this.#name = name;
    this.#enqueue(() => this.#load());
  }

  show(view) {
    this.#view = view;
    for (const [id, { panel }] of this.#cards.entries()) panel.show({ id, ...this.#stored.dashboard.panels[id] }, view);
  }

  refresh() {
    for (const { panel } of this.#cards) panel.refresh();
    if (!this.#isEditing && this.#queued === 0) this.#enqueue(() => this.#load());
  }

  close() {
    this.#isClosed = true;
    for (const { panel } of this.#cards) panel.close();
  }

  #enqueue(work) {
    this.#queued++;
    this.#queue = this.#queue.then(work).finally(() => this.#queued--);
  }

  // Pressing a button saves the title that had the focus. Rendering that save before the release would swallow the click.
  #waitForClick(event) {
    if (!this.#isEditing || event.button !== 0) return;
    const release = new AbortController();
    for (const type of ["pointerup", "pointercancel"]) addEventListener(type, () => release.abort(), { signal: release.signal });
    const released = new Promise((resolve) => release.signal.addEventListener("abort", () => setTimeout(resolve)));
    this.#enqueue(() => released);
  }

  async #load() {
    try {
      const stored = await loadDashboard(this.#name);
      this.#failure.textContent = "";
      if (stored.revision === this.#stored?.revision) return;
      // Undoing now would also undo somebody else's change.
      this.#notice.querySelector("button")?.remove();
      this.#render(stored);
    } catch (error) {
      this.#failure.textContent = `The dashboard could not be loaded: ${error.message}`;
    }
  }

  // `change` maps the dashboard to its next state. `done` reports that.
  #edit(change, done = "Saved.") {
    this.#enqueue(async () => {
      const before = this.#stored.dashboard;
      try {
        this.#render(await saveDashboard(this.#stored, change(before)));
        const undo = button("Undo", () => this.#edit(() => before, "Undone."));
        this.#notice.replaceChildren(...(this.#isEditing ? [done, " ", undo] : []));
        // The button that removed a panel went with it.
        if (document.activeElement === document.body) undo.focus();
      } catch (error) {
        this.#notice.replaceChildren(html("b", {}, isConflict(error) ? CONFLICT : `Saving failed: ${error.message}`));
        await this.#load();
      }
    });
  }

  // Earlier edits in the queue may move the card, so its index is looked up when its turn comes.
  #editPanels(card, change, done) {
    this.#edit((dashboard) => {
      const index = this.#cards.indexOf(card);
      return index < 0 ? dashboard : { ...dashboard, panels: change(dashboard.panels, index) };
    }, done);
  }

  #render(stored) {
    if (this.#isClosed) return;
    this.#stored = stored;
    const focused = document.activeElement;
    const unused = [...this.#cards];
    // A panel that only moved or got a new title keeps its data.
    this.#cards = stored.dashboard.panels.map(({ title, queries }) => {
      const key = JSON.stringify(queries);
      const candidates = unused.filter((card) => card.key === key);
      const card = candidates.find((card) => card.title === title) ?? candidates[0];
      return Object.assign(card ? unused.splice(unused.indexOf(card), 1)[0] : newCard(key), { title });
    });
    for (const { panel } of unused) panel.close();
    const hint = this.#cards.length === 0 && html("p", { class: "empty" }, "No panels yet. Find a metric above, then save its graph to this dashboard.");
    const children = hint ? [hint] : this.#cards.map(({ element }) => element);
    const isInOrder = children.length === this.#grid.children.length && children.every((child, index) => child === this.#grid.children[index]);
    if (!isInOrder) this.#grid.replaceChildren(...children);
    if (focused?.isConnected) focused.focus({ preventScroll: true });
    this.#renderHeader();
    for (const [index, card] of this.#cards.entries()) this.#renderCardHeader(card, index);
    this.show(this.#view);
  }

  #renderHeader() {
    const { title } = this.#stored.dashboard;
    const toggleEditing = () => {
      this.#isEditing = !this.#isEditing;
      this.#notice.replaceChildren();
      this.#render(this.#stored);
    };
    const rename = (title) => this.#edit((dashboard) => ({ ...dashboard, title }));
    if (isBeingTypedIn(this.#header)) return;
    replaceKeepingFocus(
      this.#header,
      this.#isEditing ? titleEditor(title, "Dashboard title", rename) : html("h2", {}, html("bdi", {}, title)),
      this.#isEditing ? button("Delete", () => this.#confirmDeletion()) : button("Copy", () => this.#copy(), { "data-key": "copy" }),
      this.#name !== BUILT_IN && button(this.#isEditing ? "Done" : "Edit", toggleEditing, { "data-key": "edit", class: this.#isEditing && "primary" }),
    );
  }

  #renderCardHeader(card, index) {
    const { title, queries, unit } = this.#stored.dashboard.panels[index];
    if (!this.#isEditing) {
      const edit = this.#name === BUILT_IN ? null : `${this.#name}/${index}/${this.#stored.revision}`;
      const link = viewLink(showOnly({ q: queries, unit, edit }), { title: "Open with its queries" }, html("bdi", {}, title));
      return card.header.replaceChildren(html("h3", {}, link));
    }
    const move = (icon, label, step) => {
      const isAtEnd = !this.#cards[index + step];
      const swap = (panels, at) => (panels[at + step] ? panels.with(at, panels[at + step]).with(at + step, panels[at]) : panels);
      return iconButton(icon, label, () => isAtEnd || this.#editPanels(card, swap), { "data-key": icon, "aria-disabled": String(isAtEnd) });
    };
    const remove = () => this.#editPanels(card, (panels, at) => panels.toSpliced(at, 1), `Removed “${title}”.`);
    const rename = (title) => this.#editPanels(card, (panels, at) => panels.with(at, { ...panels[at], title }));
    if (isBeingTypedIn(card.header)) return;
    replaceKeepingFocus(
      card.header,
      titleEditor(title, "Panel title", rename),
      move("left", `Move ${title} earlier`, -1),
      move("right", `Move ${title} later`, 1),
      iconButton("remove", `Remove ${title}`, remove, { "data-key": "remove" }),
    );
  }

  #copy() {
    const { dashboard } = this.#stored;
    const title = titleInput(`Copy of ${dashboard.title}`);
    const submit = async () => navigate(showOnly({ dashboard: (await createDashboard({ ...dashboard, title: title.value.trim() })).name }));
    openDialog({ title: "Copy the dashboard", content: field("Title of the copy", title), action: "Copy", submit });
  }

  #confirmDeletion() {
    const content = html("p", {}, "This deletes “", html("bdi", {}, this.#stored.dashboard.title), "” for everybody. Its metrics stay.");
    const submit = async () => {
      await this.#queue;
      await deleteDashboard(this.#stored);
      navigate(showOnly({}));
    };
    openDialog({ title: "Delete the dashboard", content, action: "Delete", submit });
  }
}

function newCard(key) {
  const [header, panel] = [html("header", {}), new Panel()];
  return { key, header, panel, element: html("article", { class: "card" }, header, panel.element) };
}

// The save of one title must not discard the next, which the user is already typing.
function isBeingTypedIn(header) {
  const input = header.querySelector("input:focus");
  return input !== null && input.value !== input.defaultValue;
}

// Saves on Enter and on leaving the field.
function titleEditor(title, label, onRename) {
  const commit = ({ target }) => {
    const next = target.value.trim();
    if (next === "" || next === target.defaultValue) target.value = target.defaultValue;
    else onRename((target.value = target.defaultValue = next));
  };
  const onkeydown = (event) => event.key === "Enter" && !event.isComposing && commit(event);
  return titleInput(title, { "aria-label": label, "data-key": "title", onblur: commit, onkeydown });
}
