//! The regular expression of a subscription. As in Kafka, it has RE2's syntax and must match a topic's whole name.

use regex::bytes::{Regex, RegexBuilder};

const PATTERN_BYTES_MAX: usize = 4 << 10;
const COMPILED_BYTES_MAX: usize = 256 << 10;

/// The error is a message for the client.
pub(super) fn compile_pattern(pattern: &str) -> Result<Regex, String> {
    if pattern.len() > PATTERN_BYTES_MAX {
        return Err(format!("a regular expression has at most {PATTERN_BYTES_MAX} bytes"));
    }
    // Topic names are ASCII, and Unicode's classes are large.
    let compile = |text: &str| {
        let regex = RegexBuilder::new(text).unicode(false).size_limit(COMPILED_BYTES_MAX).build();
        regex.map_err(|error| error.to_string())
    };
    // Alone first, because the group around it would balance `a)|(b`.
    compile(pattern)?;
    compile(&format!("^(?:{pattern})$"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Every alternative must match the whole name. Malformed and oversized patterns are refused.
    #[test]
    fn patterns_match_whole_names() {
        let regex = compile_pattern(r"a|(^shop\.\w{1,200})").unwrap();
        let matches = ["a", "shop.x", "ab", "shop.x.y"].map(|name| regex.is_match(name.as_bytes()));
        assert_eq!(matches, [true, true, false, false]);
        for pattern in ["a)|(b", "(?=a)", "(a{999}){999}", &"a".repeat(5000)] {
            assert!(compile_pattern(pattern).is_err(), "{pattern}");
        }
    }
}
