//! The console's Topics page: the list of topics, and one topic's partitions, consumer lag and records.

use crate::admin::{TopicDescription, TopicDetails, describe, visible_topics};
use crate::cursor::TopicCursor;
use crate::lookup::open_topic;
use client::log::ReadStart;
use maud::{Markup, html};
use service_cli::escape::escape_line;
use service_cli::terminal::format_bytes;
use service_host::html::{format_time, render_table, url_encode};
use service_host::{BudgetHolder, Caller, ConsolePageRequest, Failure, Host, Problem, Right};
use service_partitions::{Log, Record};
use std::collections::BTreeMap;
use tokio::time::Instant;

const RECORDS_PER_PAGE: usize = 50;

/// The most that the page shows of a key or value.
const SHOWN_BYTES_MAX: usize = 500;

/// The most headers that the page shows of a record.
const SHOWN_HEADERS_MAX: usize = 10;

/// Renders `/topics`, and `/topics?topic=NAME&partition=N&from=OFFSET`.
pub(crate) async fn render(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let ConsolePageRequest { caller, query, .. } = request;
    let content = match query.get("topic") {
        Some(name) => render_topic(&host, &caller, name, &query).await,
        None => render_topics(&host, &caller, query.get("after").map_or("", String::as_str)).await,
    };
    Ok(html! {
        @if let Some(name) = query.get("topic") {
            nav.there aria-label="Topics" { a href="/topics" { "All topics" } " / " span.bytes { (name) } }
        }
        @match content {
            Ok(content) => (content),
            Err(problem) => p.empty role="alert" { "This cannot be shown: " (problem.detail) },
        }
    })
}

async fn render_topics(host: &Host, caller: &Caller, after: &str) -> Result<Markup, Problem> {
    let list = visible_topics(host, caller, after).await?;
    if list.topics.is_empty() {
        return Ok(
            html! { p.empty { "There are no topics. " code { "flotilla topic create NAME" } " creates one." } },
        );
    }
    let rows = html! {
        @for topic in &list.topics {
            tr {
                td { a.bytes href=(topic_url(&topic.name)) { (topic.name) } }
                td { (topic.partition_count) }
                td { (render_config(&topic.config)) }
            }
        }
    };
    Ok(html! {
        (render_table("Topics", &["Topic", "Partitions", "Settings"], rows))
        @if let Some(next) = list.next { p.next { a.button href=(format!("/topics?after={}", url_encode(&next))) { "Next page" } } }
    })
}

async fn render_topic(
    host: &Host,
    caller: &Caller,
    name: &str,
    query: &BTreeMap<String, String>,
) -> Result<Markup, Problem> {
    let log = Log::of(host);
    let topic = open_topic(&log, caller, Right::Read, name).await?;
    let description = describe(host, &topic, true).await?;
    let partition = query.get("partition").map_or(Ok(0), |text| text.parse::<u32>()).ok();
    let found = partition.and_then(|index| Some((index, description.partitions.get(index as usize)?)));
    let (partition, bounds) = found.ok_or_else(|| Problem::not_found("the topic has no such partition"))?;
    let newest =
        ReadStart::Offset(bounds.end_offset.saturating_sub(RECORDS_PER_PAGE as u64).max(bounds.start_offset));
    let from = query.get("from").filter(|from| !from.is_empty()).map_or(Ok(newest), |from| from.parse());
    let from = from.map_err(Problem::bad_request)?;
    let mut cursor = TopicCursor::open(host, &BudgetHolder::default(), topic, Some(partition), &from).await?;
    let records = cursor.next_page(RECORDS_PER_PAGE, Some(Instant::now())).await?.records;
    let next = records.last().map(|(_, offset, _)| offset + 1).filter(|next| *next < bounds.end_offset);
    Ok(html! {
        p { "Settings: " (render_config(&description.config)) }
        h2 { "Partitions" }
        (render_partitions(&description))
        @if let Some(details) = &description.details { (render_details(name, details)) }
        h2 #records { "Records of partition " (partition) }
        form.asks action="/topics" {
            input type="hidden" name="topic" value=(name);
            input type="hidden" name="partition" value=(partition);
            div { label for="topics-from" { "From offset" } input #topics-from name="from" value=(from); }
            button { "Show" }
        }
        (render_records(&records))
        @if let Some(next) = next {
            p.next { a.button href=(format!("{}&partition={partition}&from={next}#records", topic_url(name))) { "Next page" } }
        }
    })
}

fn render_config(config: &BTreeMap<String, String>) -> Markup {
    html! {
        @if config.is_empty() { span.soft { "defaults" } }
        @for (name, value) in config { code { (name) "=" (value) } " " }
    }
}

fn render_partitions(topic: &TopicDescription) -> Markup {
    let rows = html! {
        @for (index, partition) in topic.partitions.iter().enumerate() {
            tr {
                td { a href=(format!("{}&partition={index}#records", topic_url(&topic.name))) { (index) } }
                td { (partition.start_offset) }
                td { (partition.end_offset) }
                td { (format_bytes(partition.bytes)) }
            }
        }
    };
    render_table("Partitions", &["Partition", "Start offset", "End offset", "Size"], rows)
}

fn render_details(name: &str, details: &TopicDetails) -> Markup {
    let rows = html! {
        @for group in &details.groups {
            tr {
                td { span.bytes { (escape_line(&group.group)) } }
                td { (group.lag) }
                td { @for offset in &group.offsets { code { (offset.partition) ":" (offset.lag) } " " } }
            }
        }
    };
    html! {
        @if details.has_undelivered {
            p role="alert" {
                "The topic refused records of a transaction. They are kept in the space " code { (client::log::SPACE) }
                " under " code { (client::log::undelivered_prefix(name)) } "."
            }
        }
        h2 { "Consumer groups" }
        @if details.groups.is_empty() {
            p.empty { "No group has committed an offset." }
        } @else {
            (render_table("Consumer groups", &["Group", "Lag", "Lag by partition"], rows))
        }
        @if details.has_more_groups { p.soft { "Further groups are not shown." } }
    }
}

fn render_records(records: &[(u32, u64, Record)]) -> Markup {
    if records.is_empty() {
        return html! { p.empty { "There are no records here." } };
    }
    let rows = html! {
        @for (_, offset, record) in records {
            tr {
                td { (offset) }
                td { (format_time(record.timestamp_ms)) }
                td { (render_bytes(record.key.as_deref())) }
                td { (render_bytes(record.value.as_deref())) }
                td {
                    @for (name, value) in record.headers.iter().take(SHOWN_HEADERS_MAX) {
                        div { (render_bytes(Some(name.as_bytes()))) ": " (render_bytes(value.as_deref())) }
                    }
                    @if record.headers.len() > SHOWN_HEADERS_MAX { span.soft { "…" } }
                }
            }
        }
    };
    render_table("Records", &["Offset", "Time (UTC)", "Key", "Value", "Headers"], rows)
}

fn render_bytes(bytes: Option<&[u8]>) -> Markup {
    let Some(bytes) = bytes else { return html! { span.soft { "null" } } };
    html! {
        span.bytes { (escape_line(&bytes[..bytes.len().min(SHOWN_BYTES_MAX)])) }
        @if bytes.len() > SHOWN_BYTES_MAX { span.soft { " … " (format_bytes(bytes.len() as u64)) } }
    }
}

fn topic_url(name: &str) -> String {
    format!("/topics?topic={}", url_encode(name))
}
