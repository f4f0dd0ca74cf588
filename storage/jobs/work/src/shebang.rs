//! Finds scripts that a worker could not start. The system reports them as "not found", which hides the cause.

use common::text::TextEncoding;

/// Why the `#!` line of the script `name` does not work, and how to fix it; `None` if it works or there is none.
pub fn shebang_problem(name: &str, script: &[u8]) -> Option<String> {
    let encoding = TextEncoding::detect(script);
    let text = encoding.decode(script).ok()?;
    let line = text.split(|byte| *byte == b'\n').next().filter(|line| line.starts_with(b"#!"))?;
    if encoding != TextEncoding::Bytes {
        Some(format!("{name} cannot start: it is saved as {encoding}; save it as UTF-8"))
    } else if script.starts_with(TextEncoding::UTF8_BOM) {
        Some(format!("{name} cannot start: a byte order mark precedes its #! line; save it without one"))
    } else if line.ends_with(b"\r") {
        Some(format!("{name} cannot start: its #! line has a Windows line end (CRLF); run `dos2unix {name}`"))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scripts as Windows editors save them are rejected with the cause; other files are not.
    #[test]
    fn causes_are_named() {
        let problem = |script: &[u8]| shebang_problem("m.py", script).unwrap_or_default();
        assert!(problem(b"#!/bin/sh\r\ncat\r\n").contains("CRLF"));
        assert!(problem(b"\xef\xbb\xbf#!/bin/sh\n").contains("byte order mark"));
        assert!(problem(b"\xff\xfe#\0!\0").contains("UTF-16"));
        assert_eq!(problem(b"#!/bin/sh\nprintf '\r'\r\n") + &problem(b"data\r\n"), "");
    }
}
