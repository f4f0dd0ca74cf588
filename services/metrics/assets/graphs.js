// The console's Graphs page: puts its parts together, shows the view that the URL names, and refreshes it.

import { dashboardEvents, listDashboards } from "./dashboard-store.js";
import { DashboardView } from "./dashboard.js";
import { html, replaceKeepingFocus } from "./dom.js";
import { Explorer } from "./explorer.js";
import { SearchBox } from "./search.js";
import { Status } from "./status.js";
import { MINUTE, SECOND } from "./time.js";
import { Toolbar } from "./toolbar.js";
import { BUILT_IN, currentView, onViewChange, showOnly, viewLink } from "./view.js";

const toolbar = new Toolbar(refreshWithTabs);
const status = new Status();
const tabs = html("div", { class: "tabs", role: "group", "aria-label": "Dashboards" });
const content = html("div", {});
let dashboards = [{ name: BUILT_IN, title: BUILT_IN }];
let latestListing = 0;
// The view on the page: its `key`, and its `component` with `element`, `show`, `refresh` and `close`.
let shown;
let refreshTimer;

function show(view) {
  const key = view.kind === "dashboard" ? `dashboard/${view.dashboard}` : view.kind;
  if (key !== shown?.key) {
    shown?.component.close();
    const create = { graph: () => new Explorer(), status: () => status, dashboard: () => new DashboardView(view.dashboard) };
    shown = { key, component: create[view.kind]() };
    content.replaceChildren(shown.component.element);
  }
  toolbar.show(view);
  shown.component.show(view);
  renderTabs();
  scheduleRefresh();
}

function renderTabs() {
  const tab = (key, changes, text) =>
    viewLink(showOnly(changes), { "data-key": key, "aria-current": key === shown.key && "true" }, html("bdi", {}, text));
  replaceKeepingFocus(
    tabs,
    dashboards.map(({ name, title }) => tab(`dashboard/${name}`, { dashboard: name === BUILT_IN ? null : name }, title)),
    tab("status", { view: "status" }, "Sources"),
  );
}

async function loadTabs() {
  const listing = ++latestListing;
  // On failure the old list stays; the view reports what is wrong.
  const listed = await listDashboards().catch(() => dashboards);
  if (listing !== latestListing || JSON.stringify(listed) === JSON.stringify(dashboards)) return;
  dashboards = listed;
  renderTabs();
}

function refresh() {
  shown.component.refresh();
  status.refresh();
  scheduleRefresh();
}

function refreshWithTabs() {
  refresh();
  loadTabs();
}

// About as often as the lines move by a few pixels. A hidden page sends no requests.
function scheduleRefresh() {
  clearTimeout(refreshTimer);
  const { isLive, rangeMs } = currentView();
  if (isLive && !document.hidden) refreshTimer = setTimeout(refresh, Math.min(MINUTE, Math.max(5 * SECOND, rangeMs / 180)));
}

const controls = html("div", { class: "controls" }, new SearchBox().element, toolbar.element);
document.getElementById("graphs").replaceChildren(controls, tabs, status.banner, toolbar.caption, content);
onViewChange(show);
dashboardEvents.addEventListener("change", loadTabs);
document.addEventListener("visibilitychange", () => {
  if (document.hidden || !currentView().isLive) scheduleRefresh();
  else refreshWithTabs();
});
show(currentView());
status.refresh();
loadTabs();
