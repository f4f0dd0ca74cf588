// The view of one graph, with its editable queries and the form that saves it to a dashboard.

import { addPanel, createDashboard, listDashboards, loadDashboard, saveDashboard } from "./dashboard-store.js";
import { field, openDialog, titleInput } from "./dialog.js";
import { button, html, iconButton, select } from "./dom.js";
import { metricName } from "./legend.js";
import { Panel } from "./panel.js";
import { UNITS } from "./units.js";
import { BUILT_IN, QUERIES_MAX, currentView, navigate, showOnly } from "./view.js";

// Choices in the list of dashboards that no dashboard's name can equal.
const NEW = "/new";
const REPLACE = "/replace";

export class Explorer {
  #title = html("h2", {});
  #unit = select([["", "Unit: automatic"], ...UNITS], { "aria-label": "Unit", onchange: ({ target }) => navigate({ unit: target.value || null }) });
  #panel = new Panel((errors) => this.#showErrors(errors));
  #editors = html("div", { class: "queries" });
  #add = button("Add a query", () => this.#addEditor("").focus());
  #queries = [];
  element = html(
    "div",
    { class: "explorer" },
    html("header", {}, this.#title, this.#unit, button("Save to dashboard", () => openSaveDialog(currentView()), { class: "primary" })),
    html("div", { class: "card" }, this.#panel.element),
    html(
      "form",
      { onsubmit: (event) => this.#run(event) },
      html("h3", {}, "PromQL"),
      this.#editors,
      html("div", { class: "actions" }, html("button", {}, "Run"), this.#add),
      html("p", { class: "remark" }, "Drag across the chart to zoom. $__rate_interval follows the zoom, and a trailing # comment names a line."),
    ),
  );

  show(view) {
    const { queries, unit } = view;
    const title = defaultTitle(queries);
    this.#title.replaceChildren(html("bdi", {}, title));
    this.#unit.value = unit ?? "";
    // Zooming must not discard what the user is typing.
    if (JSON.stringify(queries) !== JSON.stringify(this.#queries)) this.#showQueries(queries);
    this.#panel.show({ id: 0, title, queries, unit }, view);
  }

  refresh() {
    this.#panel.refresh();
  }

  close() {
    this.#panel.close();
  }

  #inputs() {
    return [...this.#editors.querySelectorAll("textarea")];
  }

  #showQueries(queries) {
    const focused = this.#inputs().indexOf(document.activeElement);
    const caret = document.activeElement?.selectionStart;
    this.#queries = queries;
    this.#editors.replaceChildren();
    const input = queries.map((query) => this.#addEditor(query))[focused];
    input?.focus();
    input?.setSelectionRange(caret, caret);
  }

  #addEditor(query) {
    const number = this.#editors.children.length + 1;
    const onkeydown = (event) => event.key === "Enter" && !event.shiftKey && !event.isComposing && this.#run(event);
    const problem = html("div", { id: `graphs-problem-${number}`, class: "errors", role: "alert" });
    const labels = { "aria-label": `Query ${number}`, "aria-describedby": problem.id };
    const input = html("textarea", { rows: 1, spellcheck: "false", autocapitalize: "none", onkeydown, ...labels }, query);
    const remove = (event) => {
      row.remove();
      this.#add.disabled = false;
      this.#add.focus();
      this.#run(event);
    };
    const row = html("div", {}, input, iconButton("remove", `Remove query ${number}`, remove), problem);
    this.#editors.append(row);
    this.#add.disabled = number >= QUERIES_MAX;
    return input;
  }

  #run(event) {
    event.preventDefault();
    const queries = this.#inputs().map((input) => input.value.trim()).filter(Boolean);
    navigate(queries.length > 0 ? { q: queries } : showOnly({}));
    if (queries.length > 0) this.refresh();
  }

  #showErrors(errors) {
    for (const [index, input] of this.#inputs().entries()) {
      const problem = input.parentElement.querySelector(".errors");
      if (problem.textContent !== (errors[index] ?? "")) problem.textContent = errors[index] ?? "";
      input.setAttribute("aria-invalid", errors[index] !== undefined);
    }
  }
}

const defaultTitle = (queries) => [...new Set(queries.map(metricName))].join(", ");

async function openSaveDialog({ queries, unit, edit }) {
  // If the node fails here, saving will fail too, and report it.
  const [dashboards, source] = await Promise.all([listDashboards().catch(() => []), loadSource(edit).catch(() => undefined)]);
  const choices = [
    ...(source ? [[REPLACE, `${source.stored.dashboard.title}, replacing “${source.panel.title}”`]] : []),
    ...dashboards.filter(({ name }) => name !== BUILT_IN).map(({ name, title }) => [name, title]),
    [NEW, "New dashboard"],
  ];
  const title = titleInput(source?.panel.title ?? defaultTitle(queries));
  const newTitle = titleInput("");
  const newField = field("Title of the new dashboard", newTitle);
  const onchange = () => (newField.hidden = newTitle.disabled = target.value !== NEW);
  const target = select(choices, { onchange });
  onchange();
  const save = (panel) => {
    if (target.value === NEW) return createDashboard({ title: newTitle.value.trim(), panels: [panel] });
    if (target.value !== REPLACE) return addPanel(target.value, panel);
    const { stored, index } = source;
    return saveDashboard(stored, { ...stored.dashboard, panels: stored.dashboard.panels.with(index, panel) });
  };
  const submit = async () => navigate(showOnly({ dashboard: (await save({ title: title.value.trim(), queries, unit })).name }));
  const isOutdated = edit && !source && html("p", { class: "soft" }, "The graph's dashboard has changed since you opened it, so it can only be added as a new panel.");
  const content = [isOutdated, field("Panel title", title), field("Dashboard", target), newField];
  if (!document.querySelector("dialog[open]")) openDialog({ title: "Save to dashboard", content, action: "Save", submit });
}

// The panel that the graph came from, unless its dashboard has changed since.
async function loadSource(edit) {
  if (!edit) return undefined;
  const [name, index, revision] = edit.split("/");
  const stored = await loadDashboard(name);
  const panel = stored.dashboard.panels[Number(index)];
  return stored.revision === revision && panel ? { stored, index: Number(index), panel } : undefined;
}
