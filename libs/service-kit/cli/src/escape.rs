//! Escapes text for [a terminal](common::terminal_escape) or a shell.

#[doc(inline)]
pub use common::terminal_escape::{escape_line, escape_multiline, is_control};

/// `text` as one word of a shell's command line.
pub fn shell_quote(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "_-./:,+@%=".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        return text.to_owned();
    }
    format!("'{}'", text.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// Escaped JSON has the same value.
        #[test]
        fn json_keeps_its_value(text in "[\\x00-\\xa0\u{2028}-\u{202e}]{0,20}") {
            let escaped = escape_multiline(serde_json::to_string(&text).unwrap());
            prop_assert_eq!(serde_json::from_str::<String>(&escaped).unwrap(), text);
        }
    }
}
