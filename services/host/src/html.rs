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
