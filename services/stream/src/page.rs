//! The console's page for stream jobs.

use crate::fields::value_text;
use crate::jobs::{JobPartProgress, StreamJobClient, StreamJobResults, StreamJobSummary};
use crate::skipped::format_count_with_noun;
use maud::html;
use serde_json::Value;
use service_host::html::{render_table, url_encode};
use service_host::{ConsolePageRequest, Failure, Host, Markup};
use service_work::html::{live_view, post_button};

/// How many of the latest results and late records are shown.
const RESULTS_SHOWN: usize = 50;
const LATE_SHOWN: usize = 20;

fn display_value(value: &Value) -> String {
    if value.is_null() { String::new() } else { value_text(value) }
}

/// `/stream` in the console, and one job with `?job=…`.
pub(crate) async fn render_page(host: Host, request: ConsolePageRequest) -> Result<Markup, Failure> {
    let jobs = StreamJobClient::new(host.client());
    let fresh = match request.query.get("job") {
        None => render_job_list(&jobs.list().await?),
        Some(job) => {
            let shown = jobs.show(job, &[], RESULTS_SHOWN).await?;
            let has_late = shown.glance.parts.iter().any(|part| part.late > 0);
            let records = if has_late { jobs.late(job).await? } else { Vec::new() };
            let skipped = jobs.describe_skipped(job).await?;
            html! {
                (render_job(&shown))
                @if !skipped.is_empty() { h2 { "Skipped" } ul { @for note in &skipped { li { (note) } } } }
                (render_late_records(&records))
            }
        }
    };
    Ok(live_view("stream", fresh))
}

fn render_job_list(jobs: &[StreamJobSummary]) -> Markup {
    html! {
        @if jobs.is_empty() {
            p.soft { "There is no job. " code { "flotilla stream run JOB.toml" } " begins one." }
        } @else {
            (render_table("Jobs", &["job", "state", "records", "late", "lag", "watermark"], html! { @for job in jobs {
                @let parts = &job.parts;
                tr {
                    td { a href=(format!("/stream?job={}", url_encode(&job.name))) { (job.name) } }
                    td { (job.state) " " span.soft { (job.pace) } @if let Some(why) = &job.why { div.soft { (why) } } }
                    td { (parts.iter().map(|part| part.records).sum::<u64>()) }
                    td { (parts.iter().map(|part| part.late).sum::<u64>()) }
                    td { @if let Some(lag) = parts.iter().filter_map(|part| part.lag).max() { (lag) } }
                    td { @if let Some(mark) = parts.iter().filter_map(|part| part.watermark.as_ref()).min() { (mark) } }
                }
            } }))
        }
    }
}

fn action_button(job: &str, path: &str, word: &str) -> Markup {
    post_button(&format!("/v1/stream/jobs/{}/{path}", url_encode(job)), word)
}

fn render_job(StreamJobResults { glance, columns, results, has_more, .. }: &StreamJobResults) -> Markup {
    let StreamJobSummary { name, state, why, pace, parts } = glance;
    html! {
        h2 { (name) }
        p { a href="/stream" { "All jobs" } }
        p { (state) ", " (pace) @if let Some(why) = why { ": " (why) } }
        div.actions {
            @if state == "running" || state == "waiting" { (action_button(name, "stop", "Stop")) }
            @else { (action_button(name, "go-on", "Go on")) (action_button(name, "remove", "Remove")) }
        }
        (render_table("Parts", &["part", "worker", "records", "late", "unread", "lag", "watermark", "position"], html! {
            @for (number, part) in parts.iter().enumerate() { (render_part_row(number, part)) }
        }))
        h2 { "Results" }
        @if results.is_empty() { p.soft { "There is none yet." } } @else {
            (render_table("Results", columns, html! { @for result in results {
                tr {
                    @for column in columns { td { (display_value(result.get(column).unwrap_or(&Value::Null))) } }
                }
            } }))
            @if *has_more { p.soft { "And more: " code { "flotilla stream show " (name) " --limit 1000" } } }
        }
    }
}

fn render_late_records(records: &[Value]) -> Markup {
    html! {
        @if !records.is_empty() {
            h2 { "Late records" }
            (render_table("Late records", &["time", "record"], html! { @for record in records.iter().rev().take(LATE_SHOWN) {
                tr { td { (display_value(&record["time"])) } td { (display_value(&record["record"])) } }
            } }))
        }
    }
}

fn render_part_row(number: usize, part: &JobPartProgress) -> Markup {
    html! {
        tr {
            td { (number) }
            td { (part.worker.as_deref().unwrap_or("none")) }
            td { (part.records) }
            td { (part.late) }
            td { (part.unread) @if let Some(why) = &part.unread_why { div.soft { (why) } } }
            td { @if let Some(lag) = part.lag { (lag) } }
            td { @if let Some(mark) = &part.watermark { (mark) } }
            td { (describe_position(&part.position)) }
        }
    }
}

/// A short description of a source position.
fn describe_position(position: &Value) -> String {
    if let Some(next) = position["topic"]["next"].as_u64() {
        return format!("message {next}");
    }
    if let Some(offsets) = position["log"]["next"].as_array() {
        let sum: u64 = offsets.iter().filter_map(Value::as_u64).sum();
        return format!("{sum} offsets of {}", format_count_with_noun(offsets.len() as u64, "partition"));
    }
    if let Some(files) = position["files"]["files"].as_object() {
        let bytes: u64 = files.values().filter_map(|file| file["next"].as_u64()).sum();
        let files = if files.len() == 1 { "one file".to_owned() } else { format!("{} files", files.len()) };
        return format!("{bytes} bytes of {files}");
    }
    if let Some(finished) = position["cluster_files"]["finished"].as_array() {
        return format!("{} read", format_count_with_noun(finished.len() as u64, "file"));
    }
    match position["keys"]["listing"].is_object() {
        true => "lists keys".to_owned(),
        false if position["keys"].is_object() => "follows keys".to_owned(),
        false => String::new(),
    }
}
