// Scrape targets and senders: a view of its own. The other views get a banner while they or the alerts show something wrong.

import { get } from "./api.js";
import { html, replaceKeepingFocus } from "./dom.js";
import { SECOND, formatMoment } from "./time.js";
import { formatValue } from "./units.js";
import { showOnly, viewLink } from "./view.js";

// Two of the requests reach every node, and the banner is not urgent.
const BANNER_INTERVAL_MS = 15 * SECOND;
const ROWS_MAX = 200;

const SECTIONS = [
  { path: "targets", title: "Scrape targets", render: renderTargets },
  { path: "senders", title: "Senders", render: renderSenders },
];

export class Status {
  banner = html("p", { class: "banner" });
  #contents = SECTIONS.map(() => html("div", {}, html("p", { class: "soft" }, "Loading …")));
  element = html("div", { class: "status" }, SECTIONS.map(({ title }, index) => [html("h2", {}, title), this.#contents[index]]));
  // The last reply of each section, as JSON.
  #rendered = [];
  #isLoading = false;
  #loadedAt = -Infinity;

  show() {
    this.banner.hidden = true;
    this.refresh();
  }

  close() {
    this.banner.hidden = false;
  }

  async refresh() {
    if (this.#isLoading || (!this.element.isConnected && performance.now() - this.#loadedAt < BANNER_INTERVAL_MS)) return;
    this.#isLoading = true;
    const paths = ["alerts", ...SECTIONS.map(({ path }) => path)];
    const [alerts, ...replies] = await Promise.all(paths.map((path) => get(path).catch((error) => ({ failure: error.message }))));
    this.#isLoading = false;
    this.#loadedAt = performance.now();
    for (const [index, reply] of replies.entries()) {
      // Rendering again would clear the text that the user has selected.
      const json = JSON.stringify(reply);
      if (json === this.#rendered[index]) continue;
      this.#rendered[index] = json;
      replaceKeepingFocus(this.#contents[index], reply.failure ? html("p", {}, trouble("Unknown"), " ", reply.failure) : SECTIONS[index].render(reply));
    }
    replaceKeepingFocus(this.banner, bannerLinks(alerts, ...replies));
  }
}

function bannerLinks({ alerts = [], problems = [], failure }, { targets = [] }, { senders = [] }) {
  const firing = alerts.filter(({ state }) => state === "firing");
  const rules = [...new Set(firing.map(({ rule }) => rule))];
  const down = targets.flatMap(({ endpoints }) => endpoints).filter(({ health }) => health === "down");
  const dropped = senders.reduce((sum, sender) => sum + droppedTotal(sender), 0);
  const link = (key, kind, text) => viewLink(showOnly({ view: "status" }), { class: kind, "data-key": key }, text);
  const alertsLink = (key, kind, text) => html("a", { href: "alerts", class: kind, "data-key": key }, text);
  return [
    firing.length > 0 && alertsLink("firing", "trouble", `${count(firing.length, "alert")} firing: ${rules.slice(0, 3).join(", ")}${rules.length > 3 ? ", …" : ""}`),
    failure !== undefined && alertsLink("unknown", "done", "The state of alerts is unknown"),
    problems.length > 0 && alertsLink("problems", "trouble", `${count(problems.length, "problem")} with alert rules`),
    down.length > 0 && link("down", "trouble", `${count(down.length, "scrape target")} down`),
    dropped > 0 && link("dropped", "done", `${count(dropped, "sample")} dropped`),
  ];
}

function renderTargets({ targets }) {
  const unresolved = targets.flatMap(({ name, endpoints, errors = [], dropped_endpoints }) => {
    if (errors.length > 0) return errors.map((error) => [badge("critical", "invalid"), name, "", "", error, ""]);
    return endpoints.length > 0 ? [] : [["–", name, "no instances", "", dropped_endpoints > 0 && "Relabelling drops every address.", ""]];
  });
  const downFirst = targets.flatMap(({ endpoints }) => endpoints).sort((left, right) => (right.health === "down") - (left.health === "down"));
  const rows = downFirst.map(({ health, job, instance, url, labels = {}, last_error, samples, duration_ms, last_scrape_ms }, index) => [
    health === "down" ? badge("critical", health) : badge(health === "up" ? "good" : "neutral", health),
    job,
    viewLink(showOnly({ q: `up{job=${JSON.stringify(labels.job ?? job)}, instance=${JSON.stringify(instance)}}` }), { "data-key": index, title: url }, instance),
    Object.entries(labels).filter(([name, value]) => name !== "instance" && (name !== "job" || value !== job)).map(([name, value]) => `${name}=${value}`).join(", "),
    last_error ?? (health === "up" && `${count(samples, "sample")} in ${formatValue(duration_ms, "milliseconds")}`),
    last_scrape_ms && formatMoment(last_scrape_ms),
  ]);
  return table("Scrape targets", ["Health", "Job", "Instance", "Labels", "Result", "Last scrape"], [...rows, ...unresolved], "No scrape target is configured.");
}

function renderSenders({ senders, silent_nodes }) {
  const reasons = ({ dropped }) => Object.entries(dropped).map(([reason, items]) => `${items.toLocaleString("en")} ${reason.replaceAll("_", " ")}`);
  const worstFirst = senders.toSorted((left, right) => droppedTotal(right) - droppedTotal(left));
  const rows = worstFirst.map((report) => [report.sender, report.accepted.toLocaleString("en"), reasons(report).join(", ") || "none"]);
  const missing = silent_nodes.length > 0 ? ` The counts of these nodes are missing: ${silent_nodes.join(", ")}.` : "";
  return [
    table("Senders", ["Sender", "Samples stored", "Dropped"], rows, "No sample has arrived."),
    html("p", { class: "remark" }, `Counted since each node started.${missing}`),
  ];
}

function table(label, columns, rows, emptyText) {
  if (rows.length === 0) return html("p", { class: "soft" }, emptyText);
  const head = html("thead", {}, html("tr", {}, columns.map((column) => html("th", { scope: "col" }, column))));
  const body = html("tbody", {}, rows.slice(0, ROWS_MAX).map((cells) => html("tr", {}, cells.map((cell) => html("td", {}, cell)))));
  return [
    html("div", { class: "wide", tabindex: 0, role: "region", "aria-label": label, "data-key": label }, html("table", { class: "rows" }, head, body)),
    rows.length > ROWS_MAX && html("p", { class: "remark" }, `Showing ${ROWS_MAX} of ${rows.length.toLocaleString("en")} rows.`),
  ];
}

const badge = (tone, word) => html("span", { class: `badge tone-${tone}` }, word);
const trouble = (text) => html("span", { class: "trouble" }, text);
const count = (number, noun) => `${number.toLocaleString("en")} ${noun}${number === 1 ? "" : "s"}`;
const droppedTotal = ({ dropped }) => Object.values(dropped).reduce((sum, items) => sum + items, 0);
