//! Escapes the characters by which other users' text could move a terminal's cursor, recolour it or reorder a line.
//!
//! The notation is JSON's (`\n`, `\u001b`), so escaped JSON still has the same value. A byte that is not UTF-8 becomes `\xff`.
//! Backslashes stay as they are: escaping twice changes nothing, and the result is for reading, not for parsing.

/// Escapes a field or a single line, including its line feeds and tabs.
pub fn escape_line(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), is_control)
}

/// Escapes text whose line feeds and tabs are its layout.
pub fn escape_multiline(text: impl AsRef<[u8]>) -> String {
    escape(text.as_ref(), |character| is_control(character) && !matches!(character, '\n' | '\t'))
}

/// Whether this is C0, DEL, C1, a bidirectional control, or a line or paragraph separator.
pub fn is_control(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(bytes: &[u8], is_escaped: impl Fn(char) -> bool) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                _ if !is_escaped(character) => text.push(character),
                '\n' | '\r' | '\t' => text.extend(character.escape_default()),
                _ => text.push_str(&format!("\\u{:04x}", u32::from(character))),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Every class of control character is escaped, and ordinary text in any script is not.
    #[test]
    fn controls_are_escaped() {
        assert_eq!(
            escape_line("a\x1b[2J\0\x7f\u{9b}\u{202e}\u{2066}\r\n\t"),
            r"a\u001b[2J\u0000\u007f\u009b\u202e\u2066\r\n\t"
        );
        assert_eq!(escape_multiline(b"a\tb\r\n\x9b\xff"), "a\tb\\r\n\\x9b\\xff");
        let ordinary = "Müller שלום 👩\u{200d}💻 C:\\dir \"quoted\"";
        assert_eq!(escape_line(ordinary), ordinary);
    }

    proptest! {
        /// No bytes leave a control character behind, and escaping again changes nothing.
        #[test]
        fn any_bytes_become_plain_text(bytes: Vec<u8>) {
            let escaped = escape_line(bytes);
            prop_assert!(!escaped.contains(is_control));
            prop_assert_eq!(escape_line(&escaped), escaped);
        }
    }
}
