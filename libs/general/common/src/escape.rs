//! Escapes users' text for line protocols, so that it can neither start a line of its own nor control a terminal.

/// Returns `text` without control characters (C0, DEL and C1). Line feed, carriage return and tab become `\n`, `\r` and `\t`. Each
/// byte of any other, and each byte that is not UTF-8, becomes `\xNN`. Backslashes stay: double them first to make this reversible.
pub fn escape_controls(text: &[u8]) -> String {
    let mut escaped = String::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character.is_control() {
                true => push_escaped(&mut escaped, character.encode_utf8(&mut [0; 4]).as_bytes()),
                false => escaped.push(character),
            }
        }
        push_escaped(&mut escaped, chunk.invalid());
    }
    escaped
}

fn push_escaped(escaped: &mut String, bytes: &[u8]) {
    escaped.extend(bytes.escape_ascii().map(char::from));
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Control characters and invalid bytes are escaped, and all other text stays as it is.
    #[test]
    fn only_controls_are_escaped() {
        assert_eq!(escape_controls("a\n\r\t\0\x1b\x7f\u{9b}".as_bytes()), r"a\n\r\t\x00\x1b\x7f\xc2\x9b");
        assert_eq!(escape_controls(b"\x9b\xff"), r"\x9b\xff");
        assert_eq!(escape_controls("größe \"日本\" \\".as_bytes()), "größe \"日本\" \\");
    }

    proptest! {
        /// No input leaves a control character in the output.
        #[test]
        fn no_control_remains(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            prop_assert!(!escape_controls(&bytes).contains(char::is_control));
        }
    }
}
