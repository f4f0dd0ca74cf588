//! Finds the lines that match a regular expression. It searches whole blocks, so most lines are never examined individually.

use super::error::Error;
use super::lines::lines;
use memchr::{memchr, memrchr};
use regex::bytes::{Regex, RegexBuilder};

/// The size limit of a compiled pattern.
const PATTERN_BYTES_MAX: usize = 10 << 20;

/// A pattern for lines.
pub(crate) struct LineMatcher {
    line: Regex,
    /// Finds candidate lines in a block; `None` if the pattern may anchor to the whole text.
    block: Option<Regex>,
}

impl LineMatcher {
    /// # Errors
    /// [`Error::Permanent`] if the pattern is invalid.
    pub(crate) fn new(pattern: &str) -> Result<Self, Error> {
        let build = |lines| {
            let regex = RegexBuilder::new(pattern).multi_line(lines).size_limit(PATTERN_BYTES_MAX).build();
            regex.map_err(|error| Error::Permanent(format!("invalid pattern: {error}")))
        };
        let is_of_lines = !["\\A", "\\z", "(?"].iter().any(|part| pattern.contains(part));
        let block = if is_of_lines { Some(build(true)?) } else { None };
        Ok(Self { line: build(false)?, block })
    }

    /// Calls `each` with every matching line of `text`, without its terminator.
    pub(crate) fn for_each_match(
        &self,
        text: &[u8],
        mut each: impl FnMut(&[u8]) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let Some(block) = &self.block else {
            return lines(text).filter(|line| self.line.is_match(line)).try_for_each(each);
        };
        let mut from = 0;
        while let Some(found) = block.find_at(text, from).filter(|found| found.start() < text.len()) {
            let begin = memrchr(b'\n', &text[..found.start()]).map_or(0, |end| end + 1);
            let end = memchr(b'\n', &text[found.start()..]).map_or(text.len(), |end| found.start() + end);
            // A match that spans lines does not count, but the line may still match by itself.
            if found.end() <= end || self.line.is_match(&text[begin..end]) {
                each(&text[begin..end])?;
            }
            from = end + 1;
            if from >= text.len() {
                break;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searching a block finds the same lines as matching each line.
    #[test]
    fn blocks_match_as_lines_do() {
        let text = b"one\n\ntwo three\n  \nerror: \xff\xfe\nERROR\nthree\n\n";
        for pattern in [
            "e",
            "^$",
            "^t",
            "e$",
            r"\s+",
            "[^a]",
            "three.",
            r"three\n",
            r"\z",
            "(?i)error",
            "",
            "x*",
            r"\Ao",
            "o.*e",
        ] {
            let grep = LineMatcher::new(pattern).unwrap();
            let mut found = Vec::new();
            grep.for_each_match(text, |line| {
                found.push(line.to_vec());
                Ok(())
            })
            .unwrap();
            let line = Regex::new(pattern).unwrap();
            let wanted: Vec<&[u8]> = lines(text).filter(|text| line.is_match(text)).collect();
            assert_eq!(found, wanted, "{pattern:?}");
        }
        assert!(matches!(LineMatcher::new("("), Err(Error::Permanent(_))));
    }
}
