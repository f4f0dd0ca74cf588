//! The way of the log's lines into its tail, which the console shows: the same events that are printed, as plain text.

use raftstore::{Clock, SystemClock};
use service_cli::escape;
use service_host::{LogLine, LogTail};
use std::fmt::{self, Debug, Write};
use std::sync::Arc;
use tracing::field::{Field, Visit};
use tracing::{Event, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// Writes every event to the tail that it is made of.
pub(super) struct TailLayer(pub(super) Arc<LogTail>);

impl<S: Subscriber> Layer<S> for TailLayer {
    fn on_event(&self, event: &Event<'_>, _context: Context<'_, S>) {
        let mut fields = Fields::default();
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

/// What an event says.
#[derive(Default)]
struct Fields {
    /// The field `node`, which most of our own events have.
    node: Option<String>,
    /// The message, then the other fields as `name=value`.
    text: PlainText,
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        let written = match field.name() {
            "node" => return self.node = Some(format!("{value:?}")),
            "message" => write!(self.text, "{value:?}"),
            name if self.text.0.is_empty() => write!(self.text, "{name}={value:?}"),
            name => write!(self.text, " {name}={value:?}"),
        };
        if written.is_err() {
            // What a value could not say of itself is missing; the rest of the line stands.
            self.text.0.push('?');
        }
    }
}

/// One line without control characters, which could end it or colour it: they are written out.
#[derive(Default)]
struct PlainText(String);

impl Write for PlainText {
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

    /// The tail holds what the filter lets through: who said it, and one line of plain text.
    #[test]
    fn events_become_lines() {
        let tail = Arc::new(LogTail::new(10));
        let filter = EnvFilter::new("warn,flotilla=info");
        let log = tracing_subscriber::registry().with(filter).with(TailLayer(tail.clone()));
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
