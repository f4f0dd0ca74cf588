//! The console's page `/alerts`: the rules and their state, and at `/alerts/NAME` one rule with its alerts.

mod actions;
mod preview;

use super::report::{ActiveAlert, AlertPhase};
use super::status::{RuleStatus, read_statuses};
use crate::listing::RecordListing;
use maud::{Markup, html};
use service_host::html::{
    Listing, Tone, badge, breadcrumbs, empty_state, facts, format_time, live_region, render_table, url_encode,
};
use service_host::{
    ConsolePage, ConsolePageRequest, Failure, HealthProblem, Host, NavGroup, PageNotFound, SearchHit,
    SearchRequest, SearchResults,
};

const PATH: &str = "/alerts";

const INTRODUCTION: &str = "An alert rule evaluates a PromQL query regularly, and notifies a webhook or a topic when a series leaves its range.";

pub(crate) fn console_page() -> ConsolePage {
    let page = ConsolePage::new("Alerts", render_page).named("alerts").in_group(NavGroup::Observability);
    page.with_search(search_rules).with_problems(|host, _| find_problems(host))
}

async fn render_page(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    if request.query.contains_key(preview::QUERY_PARAMETER) {
        return Ok(preview::render_preview(&host, &request).await);
    }
    let mut records = RecordListing::start(&host).await?;
    let statuses = read_statuses(&mut records).await?;
    if request.path.is_empty() {
        return Ok(render_rules(statuses, &request));
    }
    let status = statuses.iter().find(|status| status.name == request.path);
    let missing = || PageNotFound::new(format!("alert rule {} does not exist", request.path));
    Ok(render_rule(status.ok_or_else(missing)?, &request))
}

async fn search_rules(host: Host, request: SearchRequest) -> Result<SearchResults, Failure> {
    let mut records = RecordListing::start(&host).await?;
    let found = read_statuses(&mut records).await?.into_iter().filter(|status| request.matches(&status.name));
    Ok(found.take(request.limit).map(|it| SearchHit::new("alert rule", &it.name, rule_url(&it))).collect())
}

async fn find_problems(host: Host) -> Result<Vec<HealthProblem>, Failure> {
    let mut records = RecordListing::start(&host).await?;
    Ok(read_statuses(&mut records).await?.iter().flat_map(rule_problems).collect())
}

/// One problem for all firing series of a rule, and one for each of its errors.
fn rule_problems(status: &RuleStatus) -> Vec<HealthProblem> {
    let (name, url) = (&status.name, rule_url(status));
    let firing = Vec::from_iter(status.alerts.iter().filter(|alert| alert.state == AlertPhase::Firing));
    let worst = firing.iter().min_by_key(|alert| alert_tone(alert)).map(|alert| {
        let text = if alert.summary.is_empty() { &alert.description } else { &alert.summary };
        let count = if firing.len() > 1 { format!(" for {} series", firing.len()) } else { String::new() };
        HealthProblem::new(alert_tone(alert), format!("Alert {name} is firing{count}: {text}"), &url)
    });
    let to_problem = |error| HealthProblem::new(Tone::Warning, format!("Alert rule {name}: {error}"), &url);
    worst.into_iter().chain(status.problems.iter().map(to_problem)).collect()
}

fn render_rules(mut statuses: Vec<RuleStatus>, request: &ConsolePageRequest) -> Markup {
    let (listing, is_empty) = (Listing::new(PATH, request), statuses.is_empty());
    statuses.sort_by_cached_key(|status| rule_state(status).0);
    let (statuses, pager) = listing.select(statuses, |status| &status.name);
    let rows = html! {
        @for status in &statuses {
            tr data-name=(status.name) {
                td { a href=(rule_url(status)) { (status.name) } }
                td { (render_state(status)) }
                td.number { (status.alerts.len()) }
                td { div { code.bytes { (status.rule.query) } " " (status.rule.describe_condition()) } }
            }
        }
    };
    let content = match is_empty {
        true => empty_state(INTRODUCTION, html! { (actions::create_rule(&request.caller)) }),
        false => {
            html! { (render_table("Alert rules", &["rule", "state", "alerts", "condition"], rows)) (pager) }
        }
    };
    html! {
        div.toolbar { (listing.filter_form("Filter rules")) (actions::create_rule(&request.caller)) }
        (live_region("alert-rules", content))
    }
}

fn render_rule(status: &RuleStatus, request: &ConsolePageRequest) -> Markup {
    let (url, rule) = (rule_url(status), &status.rule);
    let mut alerts = Vec::from_iter(&status.alerts);
    alerts.sort_by_key(|alert| alert_tone(alert));
    let (alerts, pager) = Listing::new(&url, request).select(alerts, |alert| &alert.description);
    let mut settings =
        vec![("state", render_state(status)), ("query", html! { code.bytes { (rule.query) } })];
    settings.extend(rule.describe_settings().into_iter().map(|(name, value)| (name, html! { (value) })));
    let rows = html! {
        @for alert in &alerts {
            tr {
                td { div.bytes { (alert.description) } }
                td { (render_phase(alert)) }
                td.nowrap { (format_time(alert.since_ms)) }
                td { (alert.summary) }
            }
        }
    };
    let content = html! {
        div.toolbar {
            (actions::edit_rule(status, &request.caller))
            a.button href={ "/graphs?q=" (url_encode(&rule.query)) } { "Graph" }
            @if !rule.destinations().is_empty() { (actions::send_test(&status.name, &request.caller)) }
            (actions::delete_rule(&status.name, &request.caller))
        }
        (facts(&settings))
        @if rule.destinations().is_empty() { p.soft { "The rule has no webhook and no topic, so it sends no notifications." } }
        @for problem in &status.problems { p.error { (problem) } }
        h3 { "Active alerts" }
        @if alerts.is_empty() { p.soft { "No series is pending or firing." } }
        @else { (render_table("Active alerts", &["series", "state", "since (UTC)", "summary"], rows)) }
        (pager)
    };
    html! { (breadcrumbs(&[("Alerts", PATH)], &status.name)) (live_region("alert-rule", content)) }
}

/// A rule that has alerts and an error shows both.
fn render_state(status: &RuleStatus) -> Markup {
    let (tone, word) = rule_state(status);
    let hides_error = !status.alerts.is_empty() && !status.problems.is_empty();
    html! { span { (badge(tone, word)) @if hides_error { " " (badge(Tone::Warning, "error")) } } }
}

fn rule_state(status: &RuleStatus) -> (Tone, &'static str) {
    match status.alerts.iter().map(|alert| (alert_tone(alert), alert.state.name())).min() {
        Some(worst) => worst,
        None if !status.problems.is_empty() => (Tone::Warning, "error"),
        None if status.is_evaluated => (Tone::Good, "inactive"),
        None => (Tone::Neutral, "not evaluated"),
    }
}

fn render_phase(alert: &ActiveAlert) -> Markup {
    badge(alert_tone(alert), alert.state.name())
}

/// The label `severity` is Prometheus' convention.
fn alert_tone(alert: &ActiveAlert) -> Tone {
    match (alert.state, alert.labels.get("severity").map(String::as_str)) {
        (AlertPhase::Pending, _) => Tone::Active,
        (AlertPhase::Firing, Some("warning" | "info")) => Tone::Warning,
        (AlertPhase::Firing, _) => Tone::Critical,
    }
}

/// A rule's name needs no escaping.
fn rule_url(status: &RuleStatus) -> String {
    format!("{PATH}/{}", status.name)
}
