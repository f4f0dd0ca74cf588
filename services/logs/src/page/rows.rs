//! Renders lines as list items that open to show their details.

use super::form::{ALL_TIME, page_url};
use super::highlight::Highlighter;
use crate::filter::{BY_ARRIVAL, LineFilter, format_timestamp};
use crate::line_format::{escape_text, format_line_time, format_sent_time};
use maud::{Markup, html};
use service_cli::terminal::format_bytes;
use service_lines::{Line, LineCursor, LinePosition, Severity};

/// The most that a row shows of its message.
const MESSAGE_BYTES_MAX: usize = 600;

/// The most that the details show of the raw line and the labels. The context of a line shows all of it.
const DETAIL_BYTES_MAX: usize = 2_000;

/// `focus` is the line whose context this is.
pub(super) fn render_rows(lines: &[Line], filter: &LineFilter, focus: Option<LinePosition>) -> Markup {
    let highlighter = Highlighter::new(&filter.q);
    html! {
        @for line in lines {
            @let is_focus = focus == Some(line.position);
            li id=[is_focus.then_some("line")] aria-current=[is_focus.then_some("true")] data-position=(line.position) {
                details open[is_focus] {
                    (render_summary(line, &highlighter))
                    (render_details(line, filter, &highlighter, if is_focus { usize::MAX } else { DETAIL_BYTES_MAX }))
                }
            }
        }
    }
}

fn render_summary(line: &Line, highlighter: &Highlighter) -> Markup {
    let time = format_line_time(line);
    html! {
        summary {
            time datetime=(time) { span.day { (time[5..10]) " " } (time[11..23]) }
            span.severity.error[line.severity <= Severity::Error].warning[line.severity == Severity::Warning] { (line.severity) }
            @for name in [&line.host, &line.program] { span.source { (highlighter.render(name.as_bytes())) } }
            span.message { (render_start(line.message_bytes(), MESSAGE_BYTES_MAX, highlighter)) }
        }
    }
}

fn render_details(line: &Line, filter: &LineFilter, highlighter: &Highlighter, bytes_max: usize) -> Markup {
    let (host, program) = (line.host.to_string(), line.program.to_string());
    let everything =
        LineFilter { since: ALL_TIME.to_owned(), time: filter.time.clone(), ..LineFilter::default() };
    let same_source = LineFilter { host: host.clone(), program: program.clone(), ..everything.clone() };
    let place = if filter.time == BY_ARRIVAL {
        LineCursor::Position(line.position)
    } else {
        LineCursor::at_time_of(line)
    };
    let context_url = |filter| page_url(filter, &[("around", &place.to_string())]) + "#line";
    html! {
        div.logs-details {
            pre.bytes { (render_start(&line.raw, bytes_max, highlighter)) }
            dl.facts {
                div { dt { "Arrived" } dd { (format_timestamp(line.time_ms)) } }
                @if let Some(sent) = format_sent_time(line) { div { dt { "Sender's time" } dd { (sent) } } }
                @for (title, name, narrowed) in [
                    ("Host", &host, LineFilter { host: host.clone(), ..filter.clone() }),
                    ("Program", &program, LineFilter { program: program.clone(), ..filter.clone() }),
                ] {
                    @if !name.is_empty() {
                        div { dt { (title) } dd { a.bytes href=(page_url(&narrowed, &[])) { (escape_text(name)) } } }
                    }
                }
                @if !line.labels.is_empty() {
                    div { dt { "Labels" } dd.bytes { (render_start(line.labels.as_bytes(), bytes_max, highlighter)) } }
                }
            }
            nav {
                a href=(context_url(&same_source)) { "Context in this program" }
                a href=(context_url(&everything)) { "Context in all lines" }
            }
        }
    }
}

fn render_start(bytes: &[u8], bytes_max: usize, highlighter: &Highlighter) -> Markup {
    if bytes.len() <= bytes_max {
        return highlighter.render(bytes);
    }
    let is_continuation = |at: &usize| bytes[*at] & 0xc0 == 0x80;
    let end = (bytes_max - 3..=bytes_max).rev().find(|at| !is_continuation(at)).unwrap_or(bytes_max);
    html! { (highlighter.render(&bytes[..end])) span.soft { " … " (format_bytes(bytes.len() as u64)) } }
}
