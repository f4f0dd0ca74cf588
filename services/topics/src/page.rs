//! The console's Topics page, and what it adds to the search and to Overview.

mod actions;
mod detail;
mod groups;
mod list;
mod newest;
mod preview;
mod records;
mod summary;

use crate::lag::{SCANNED_OFFSETS_MAX, measure_lag, scan_positions};
use crate::lookup::to_problem;
use axum::http::StatusCode;
use common::sort::SortIndirect;
use service_cli::escape::escape_line;
use service_cli::terminal::format_duration_ms;
use service_host::html::{Tone, url_encode};
use service_host::{
    Caller, ConsolePage, ConsolePageRequest, Failure, HealthProblem, Host, Markup, MemoryClass, NavGroup,
    PageNotFound, Problem, Reservation, Right, SearchHit, SearchRequest, SearchResults, count_scans,
};
use service_partitions::{Log, Topic};
use std::sync::Arc;

const PATH: &str = "/topics";

pub(crate) fn page() -> ConsolePage {
    ConsolePage::new("Topics", render)
        .in_group(NavGroup::Messaging)
        .with_search(search)
        .with_problems(find_problems)
}

/// Renders `/topics`, and `/topics?topic=NAME&view=VIEW`.
async fn render(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let content = match request.query.get("topic") {
        Some(name) => detail::render_topic(&host, &request, name).await,
        None => list::render_topics(&host, &request).await,
    };
    content.map_err(|problem| match problem.status {
        StatusCode::NOT_FOUND => PageNotFound::new(problem.detail).into(),
        _ => problem.into(),
    })
}

async fn search(host: Host, request: SearchRequest) -> Result<SearchResults, Failure> {
    let (mut topics, _memory) = with_scan_memory(&host, readable_topics(&host, &request.caller)).await?;
    topics.retain(|topic| request.matches(&topic.name));
    topics.sort_indirect_by_key(|topic| topic.name.len());
    Ok(topics
        .iter()
        .take(request.limit)
        .map(|topic| SearchHit::new("topic", &topic.name, topic_url(&topic.name)))
        .collect())
}

async fn find_problems(host: Host, caller: Caller) -> Result<Vec<HealthProblem>, Failure> {
    let scan = async { scan_positions(&host, &readable_topics(&host, &caller).await?).await };
    let ((positions, is_truncated), _memory) = with_scan_memory(&host, scan).await?;
    let mut problems = Vec::new();
    for (topic, groups) in measure_lag(&host, positions).await? {
        for (group, lag) in groups.iter().filter(|(_, lag)| lag.is_lagging()) {
            let (name, age) = (escape_line(group), format_duration_ms(lag.age_ms));
            let summary = format!(
                "Consumer group {name} is {age} behind in topic {topic}, with a lag of {}.",
                lag.offsets
            );
            let url = format!("{}&view=groups&filter={}", topic_url(&topic), url_encode(group));
            problems.push(HealthProblem::new(Tone::Warning, summary, url));
        }
    }
    problems.extend(is_truncated.then(|| HealthProblem::new(Tone::Warning, truncated_scan_notice(), PATH)));
    Ok(problems)
}

async fn readable_topics(host: &Host, caller: &Caller) -> Result<Vec<Arc<Topic>>, Problem> {
    let mut topics = Log::of(host).list_topics().await.map_err(to_problem)?;
    topics.retain(|topic| caller.may_access_topic(Right::Read, &topic.name).is_ok());
    Ok(topics)
}

/// Counts what `scan` lists in the node's memory. Reads of records reserve their own, so this does not cover a whole page.
async fn with_scan_memory<T>(
    host: &Host,
    scan: impl Future<Output = Result<T, Problem>>,
) -> Result<(T, Reservation), Problem> {
    let (result, memory) =
        count_scans(&host.memory().account("topics descriptions", MemoryClass::Read), scan).await;
    Ok((result?, memory))
}

fn truncated_scan_notice() -> String {
    format!(
        "Lag is checked for only the first {SCANNED_OFFSETS_MAX} committed offsets. A topic's consumer groups show the others."
    )
}

fn topic_url(name: &str) -> String {
    format!("{PATH}?topic={}", url_encode(name))
}

/// A query parameter, unless it is empty.
fn parameter<'a>(request: &'a ConsolePageRequest, name: &str) -> Option<&'a str> {
    request.query.get(name).map(|value| value.trim()).filter(|value| !value.is_empty())
}
