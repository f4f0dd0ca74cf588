// One graph: loads its queries for the page's time range, and shows the chart, the legend and what went wrong.

import { get } from "./api.js";
import { drawChart, emphasize } from "./chart.js";
import { Cursor, KEY_HELP } from "./cursor.js";
import { html, replaceKeepingFocus, svg } from "./dom.js";
import { renderLegend, seriesNames } from "./legend.js";
import { DAY, clusterNow, formatDuration, noteClusterTime } from "./time.js";
import { guessUnit } from "./units.js";
import { navigate } from "./view.js";

// The stylesheet has eight colours and three dash patterns.
const COLOURS = 8;
const SERIES_MAX = 3 * COLOURS;
const PIXELS_PER_POINT = 2;

export class Panel {
  #lines = svg("svg", { class: "lines", "aria-hidden": "true" });
  #message = html("p", { class: "message" }, "Loading …");
  #frame = html("div", { class: "frame", tabindex: 0, role: "application", "aria-description": KEY_HELP }, this.#lines, this.#message);
  #cursor = new Cursor(this.#frame);
  #legend = html("div", { class: "legend" });
  #remark = html("p", { class: "remark" });
  #errors = html("div", { class: "errors", role: "alert" });
  element = html("div", { class: "panel" }, this.#frame, this.#errors, this.#legend, this.#remark);
  #resizes = new ResizeObserver(() => this.#draw());
  #onErrors;
  #settings;
  #view;
  // What was last asked for, the means to cancel that while it is in flight, and the last result.
  #requestKey;
  #loading;
  #result;

  // `onErrors` receives a message or undefined for each query; without it the panel shows them itself.
  constructor(onErrors) {
    this.#onErrors = onErrors ?? ((errors) => this.#showErrors(errors));
    this.#resizes.observe(this.#frame);
  }

  // `id` distinguishes the page's panels in the URL. The element must be in the document, because its width sets the resolution.
  show({ id, title, queries, unit }, view) {
    this.#settings = { id, queries, unit };
    this.#view = view;
    this.#frame.setAttribute("aria-label", `Chart of ${title}`);
    const key = JSON.stringify([queries, view.rangeMs, view.toMs, view.compareMs]);
    if (key === this.#requestKey) return this.#render();
    this.#requestKey = key;
    this.element.setAttribute("aria-busy", "true");
    this.#load();
  }

  // A slow query must get its turn to finish.
  refresh() {
    if (!this.#loading) this.#load();
  }

  close() {
    this.#loading?.abort();
    this.#resizes.disconnect();
  }

  async #load() {
    this.#loading?.abort();
    const { signal } = (this.#loading = new AbortController());
    const [{ queries }, { rangeMs, toMs, compareMs }] = [this.#settings, this.#view];
    const parameters = {
      range_ms: rangeMs,
      to_ms: toMs,
      compare_ms: compareMs,
      points: Math.min(1000, Math.max(100, Math.round(this.#frame.clientWidth / PIXELS_PER_POINT))),
      limit: Math.floor(SERIES_MAX / queries.length),
    };
    const replies = await Promise.allSettled(queries.map((query) => get("graph", { query, ...parameters }, signal)));
    // A newer request has replaced this one.
    if (signal.aborted) return;
    this.#loading = undefined;
    const isRefresh = !this.element.hasAttribute("aria-busy");
    this.element.removeAttribute("aria-busy");
    this.#onErrors(replies.map(({ reason }) => reason?.message));
    // During an outage the last picture says more than an empty one.
    if (isRefresh && replies.some(({ reason }) => reason?.isTransient)) return;
    const graphs = replies.map(({ value }) => value);
    const loaded = graphs.filter(Boolean);
    for (const graph of loaded) noteClusterTime(graph.now_ms);
    const end = loaded.length > 0 ? Math.max(...loaded.map((graph) => graph.to_ms)) : (toMs ?? clusterNow());
    this.#result = {
      series: styledSeries(queries, graphs),
      total: loaded.reduce((sum, graph) => sum + graph.series_total, 0),
      warnings: [...new Set(loaded.flatMap((graph) => graph.warnings ?? []))],
      hasFailed: loaded.length === 0,
      guessedUnit: guessUnit(queries[0]),
      compareName: compareMs && ({ [DAY]: "yesterday", [7 * DAY]: "last week" }[compareMs] ?? `${formatDuration(compareMs)} ago`),
      fromMs: end - rangeMs,
      toMs: end,
    };
    this.#render();
  }

  #graph() {
    return { ...this.#result, unit: this.#settings.unit ?? this.#result.guessedUnit };
  }

  #hiddenNames() {
    const prefix = `${this.#settings.id}:`;
    return this.#view.hidden.filter((entry) => entry.startsWith(prefix)).map((entry) => entry.slice(prefix.length));
  }

  #render() {
    if (!this.#result) return;
    const { series, total, warnings, hasFailed } = this.#result;
    const handlers = { onToggle: (name, isAlone) => this.#toggle(name, isAlone), onPoint: (name) => emphasize(this.#lines, name) };
    replaceKeepingFocus(this.#legend, series.length > 0 && renderLegend(this.#graph(), this.#hiddenNames(), handlers));
    this.#message.textContent = hasFailed ? "The query failed" : series.length === 0 ? "No data in this time range" : "";
    const cap = `Showing the ${series.length} highest of ${total.toLocaleString("en")} series. Narrow the query to see others.`;
    const remarks = warnings.map((warning) => `Warning: ${warning}.`);
    this.#remark.textContent = (total > series.length ? [cap, ...remarks] : remarks).join(" ");
    this.#draw();
  }

  #draw() {
    if (!this.#result) return;
    const hidden = this.#hiddenNames();
    const graph = { ...this.#graph(), series: this.#result.series.filter(({ name }) => !hidden.includes(name)) };
    this.#cursor.attach(graph, drawChart(this.#lines, graph, this.#frame.clientWidth, this.#frame.clientHeight));
  }

  #toggle(name, isAlone) {
    const hidden = this.#hiddenNames();
    const others = this.#result.series.map((series) => series.name).filter((other) => other !== name);
    let next = hidden.includes(name) ? hidden.filter((other) => other !== name) : [...hidden, name];
    if (isAlone) next = !hidden.includes(name) && others.every((other) => hidden.includes(other)) ? [] : others;
    const prefix = `${this.#settings.id}:`;
    const elsewhere = this.#view.hidden.filter((entry) => !entry.startsWith(prefix));
    navigate({ hide: [...elsewhere, ...next.map((other) => prefix + other)] }, { isReplacing: true });
  }

  #showErrors(errors) {
    const text = [...new Set(errors.filter(Boolean))].join("\n");
    // A screen reader would repeat an alert that is set again.
    if (text !== this.#errors.textContent) this.#errors.textContent = text;
  }
}

function styledSeries(queries, graphs) {
  const named = graphs.flatMap((graph, index) => {
    const series = graph?.series ?? [];
    const names = seriesNames(queries[index], series.map(({ labels }) => labels), queries.length === 1);
    return series.map((one, place) => ({ ...one, name: names[place] }));
  });
  const isRepeated = ({ name }, index) => named.findIndex((other) => other.name === name) < index;
  return named.map((series, index) => ({
    ...series,
    name: isRepeated(series, index) ? `${series.name} (${index + 1})` : series.name,
    style: `colour-${index % COLOURS} dash-${Math.floor(index / COLOURS)}`,
  }));
}
