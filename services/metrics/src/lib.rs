//! Metrics: receives and scrapes samples, answers Prometheus' HTTP API, draws graphs and evaluates alert rules.
//!
//! ```text
//!   remote write, import ──┐                       ┌──▶ Prometheus' HTTP API
//!   OTLP, pushed groups ───┤                       │
//!   scraped targets ───────┼──▶ service-series ────┼──▶ graphs and dashboards
//!   the node's /metrics ───┘          ▲            └──▶ alerts
//!                         services graphite and statsd
//! ```
//! Nodes keep no state of their own. Samples are in the series store; targets, pushed groups, rules and dashboards are JSON
//! records in the space `flotilla-metrics`, which the first write creates. The crates `service-metrics-scrape` and
//! `service-metrics-alerts` scrape and evaluate; their routes, pages and commands are here.

mod alerts;
mod command;
mod dashboards;
#[cfg(any(test, debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod graphite_pattern;
mod graphs;
mod import;
mod maintenance;
mod otlp;
mod overview;
mod panel_query;
mod prometheus_api;
mod push;
mod push_request;
mod pushed_samples;
mod pushgateway;
mod remote_write;
mod repair;
mod scrape;
mod settings;

use service_cli::CliCommand;
use service_host::dataset::PlainSpace;
use service_host::{
    Automation, ConnectHint, CustomSetting, DataKind, DataSpace, Host, Parts, Routes, Service, Task,
    with_state,
};
use service_metrics_alerts::run_alerts;
use service_metrics_definitions::SPACE;
use service_metrics_scrape::{record_own_metrics, run_scraper};
use service_series::SeriesStore;
use service_series::intake::SampleQueue;

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    MetricsService
}

struct MetricsService;

impl Service for MetricsService {
    fn name(&self) -> &'static str {
        "metrics"
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "Stores metrics and serves them under /v1/metrics: remote write, scraping, PromQL, graphs and alerts."
    }

    fn custom_settings(&self) -> Vec<CustomSetting> {
        settings::custom_settings()
    }

    fn commands(&self) -> Vec<CliCommand> {
        command::commands()
    }

    fn data_kinds(&self) -> Vec<Box<dyn DataKind>> {
        vec![Box::new(SeriesStore::data_kind().with_space(DataSpace::new(SPACE)))]
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_routes("/v1/metrics", "Prometheus API", |at| {
            at.curl("/v1/metrics/api/v1/query?query=up")
        })]
    }

    fn automations(&self) -> Vec<Automation> {
        vec![alerts::ALERT_RULES, alerts::ALERT_RULE_FILES, alerts::QUEUED_NOTIFICATIONS, scrape::SCRAPES]
    }

    /// Rules, dashboards and targets go back. What describes samples, alerts and nodes stays, as the samples do.
    fn plain_space(&self) -> Option<PlainSpace> {
        Some(PlainSpace::new(
            SPACE,
            &["alerts/", "silences/", "scrapers/", "imports/", "pushgateway/", "tasks/"],
        ))
    }

    fn parts(&self, host: &Host) -> Parts {
        let routes = Routes::new();
        let routes = push::add_routes(routes);
        let routes = otlp::add_routes(routes);
        let routes = pushgateway::add_routes(routes);
        let routes = scrape::add_routes(routes);
        let routes = prometheus_api::add_routes(routes);
        let routes = overview::add_routes(routes);
        let routes = repair::add_routes(routes);
        let routes = alerts::add_routes(routes);
        let routes = import::add_routes(routes);
        let routes = graphs::add_routes(routes);
        let routes = dashboards::add_routes(routes);
        ingestion_parts(host)
            .routes(routes)
            .site(otlp::trace_routes())
            .page(graphs::console_page().with_problems(|host, _| scrape::find_problems(host)))
            .page(alerts::console_page())
            .task(Task::on_every_node("alerts", run_alerts).for_automation(alerts::ALERT_RULES))
            .task(service_partitions::Log::maintenance_task())
    }
}

/// Configures the store, and starts the tasks that fill and maintain it.
fn ingestion_parts(host: &Host) -> Parts {
    let store = SeriesStore::of(host);
    store.configure(settings::store_config(host));
    let interval_ms = settings::scrape_interval_ms(host);
    let scraper = move |queue, host| run_scraper(queue, host, interval_ms);
    let parts = Parts::new()
        .task(Task::on_every_node("maintenance", with_state(&store, maintenance::maintain_store)))
        .task(
            Task::on_every_node("scrape", with_state(&SampleQueue::new(host), scraper))
                .for_automation(scrape::SCRAPES),
        )
        .task(Task::on_every_node(
            "pushed-groups",
            with_state(&SampleQueue::new(host), pushgateway::run_publisher),
        ));
    if !settings::records_own(host) {
        return parts;
    }
    let record =
        with_state(&SampleQueue::new(host), move |queue, host| record_own_metrics(queue, host, interval_ms));
    parts.task(Task::on_every_node("record-own", record))
}
