//! Markup that the console pages of several services share.

use maud::{Markup, html};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

/// `text` as one path segment or query value of a URL.
pub fn url_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// A table of `rows` that scrolls sideways on a narrow screen. Screen readers announce it as `label`.
pub fn render_table(label: &str, columns: &[impl AsRef<str>], rows: Markup) -> Markup {
    html! {
        div.wide tabindex="0" role="region" aria-label=(label) {
            table.rows {
                thead { tr { @for column in columns { th { (column.as_ref()) } } } }
                tbody { (rows) }
            }
        }
    }
}

/// A time in UTC, to the second; empty if it is before 1970 or after 9999.
pub fn format_time(unix_ms: impl TryInto<i64>) -> String {
    let unix_ms = unix_ms.try_into().ok().filter(|unix_ms| *unix_ms >= 0);
    let time = unix_ms.and_then(|unix_ms| jiff::Timestamp::from_millisecond(unix_ms).ok());
    time.map(|time| time.strftime("%Y-%m-%d %H:%M:%S").to_string()).unwrap_or_default()
}
