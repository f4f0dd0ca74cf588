//! Copies log events, as plain text, into the tail that the console shows.

use raftstore::{SystemClock, WallClockSource};
use service_cli::escape;
use service_host::{LogLine, LogTail};
use std::fmt::{self, Debug, Write};
use std::sync::Arc;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// Writes every event to the tail.
pub(super) struct LogTailLayer(pub(super) Arc<LogTail>);

impl<S: Subscriber> Layer<S> for LogTailLayer {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let mut fields = LogFieldVisitor::default();
        event.record(&mut fields);
        let metadata = event.metadata();
        self.0.push(LogLine {
            number: 0,
            time_ms: SystemClock.now_ms(),
            level: *metadata.level(),
            node: fields.node,
            target: metadata.target(),
            text: fields.text.0,
        });
    }
}

/// Collects an event's fields.
#[derive(Default)]
struct LogFieldVisitor {
    /// The field `node`, which most of our own events have.
    node: Option<String>,
    /// The message, then the other fields as `name=value`.
    text: EscapedLineBuffer,
}

impl Visit for LogFieldVisitor {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let written = match field.name() {
            "node" => return self.node = Some(format!("{value:?}")),
            "message" => write!(self.text, "{value:?}"),
            name if self.text.0.is_empty() => write!(self.text, "{name}={value:?}"),
            name => write!(self.text, " {name}={value:?}"),
        };
        if written.is_err() {
            // A value failed to format; keep the rest of the line.
            self.text.0.push('?');
        }
    }
}

/// A line with control characters escaped.
#[derive(Default)]
struct EscapedLineBuffer(String);

impl Write for EscapedLineBuffer {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        for char in text.chars() {
            match escape::is_control(char) {
                true => self.0.extend(char.escape_default()),
                false => self.0.push(char),
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proto::NodeId;
    use tracing::Level;
    use tracing_subscriber::EnvFilter;
    use tracing_subscriber::layer::SubscriberExt;

    /// The tail holds each event that passes the filter, with its source, as one plain line.
    #[test]
    fn events_become_lines() {
        let tail = Arc::new(LogTail::new(10));
        let filter = EnvFilter::new("warn,flotilla=info");
        let log = tracing_subscriber::registry().with(filter).with(LogTailLayer(tail.clone()));
        tracing::subscriber::with_default(log, || {
            tracing::info!(node = %NodeId(2), groups = 3, name = "a\nb", "node\u{1b}[31m starts");
            tracing::debug!("not let through");
            tracing::warn!(target: "sled", why = %"full");
        });
        let lines = tail.after(0);
        let seen =
            lines.iter().map(|line| (line.level, line.node.as_deref(), line.target, line.text.as_str()));
        let expected = [
            (
                Level::INFO,
                Some("n2"),
                "flotilla::logging::tail::tests",
                "node\\u{1b}[31m starts groups=3 name=\"a\\nb\"",
            ),
            (Level::WARN, None, "sled", "why=full"),
        ];
        assert_eq!(seen.collect::<Vec<_>>(), expected);
        assert!(lines[0].number < lines[1].number);
        assert!(lines[0].time_ms > 1_700_000_000_000, "milliseconds since 1970");
    }
}
