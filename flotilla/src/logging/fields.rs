//! Formats the message and fields of a log line with control characters escaped, so that a user's text can neither forge a line
//! nor control the terminal that shows the log. It also redacts the secrets of tokens, wherever a caller has pasted one.

use service_cli::escape;
use std::fmt;
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::FormatFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};

/// The default format of fields, on one line.
pub(super) struct EscapingFieldFormatter;

impl<'writer> FormatFields<'writer> for EscapingFieldFormatter {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape::escape_line(&*access::redact_secrets(&text)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    /// An event is one line without control characters, wherever in it or in its span they were.
    #[test]
    fn an_event_is_one_plain_line() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().fmt_fields(EscapingFieldFormatter).with_ansi(false);
        let log = log.with_writer(Arc::new(file.reopen().unwrap())).finish();
        let text = "a\n\r\x1b[2J\u{202e}b";
        tracing::subscriber::with_default(log, || {
            tracing::warn_span!("request", name = %text).in_scope(|| tracing::warn!(why = %text, "{text}"));
        });
        let logged = std::fs::read_to_string(file.path()).unwrap();
        assert!(!logged.strip_suffix('\n').unwrap().contains(escape::is_control), "{logged:?}");
        assert_eq!(logged.matches(r"[2J\u202eb").count(), 3, "{logged}");
    }
}
