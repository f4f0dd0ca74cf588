//! The stages that test a line's text: `|=`, `|~`, `|>` and their negations.

use crate::pattern::Pattern;
use memchr::memmem::Finder;
use regex::bytes::Regex;

#[derive(Debug)]
pub(crate) enum TextTest {
    Substring(Box<Finder<'static>>),
    Regex(Regex),
    Pattern(Pattern),
}

#[derive(Debug)]
pub(crate) struct LineFilter {
    /// Joined by `or`. A negated filter passes the lines that meet none.
    pub(crate) tests: Vec<TextTest>,
    pub(crate) is_negated: bool,
}

impl LineFilter {
    pub(crate) fn passes(&self, text: &[u8]) -> bool {
        let is_met = |test: &TextTest| match test {
            TextTest::Substring(finder) => finder.find(text).is_some(),
            TextTest::Regex(regex) => regex.is_match(text),
            TextTest::Pattern(pattern) => pattern.matches(text),
        };
        self.tests.iter().any(is_met) != self.is_negated
    }

    /// Texts of which every line that passes has one.
    pub(crate) fn required_texts(&self) -> Option<Vec<String>> {
        let text_of = |test: &TextTest| match test {
            TextTest::Substring(finder) if !self.is_negated => {
                String::from_utf8(finder.needle().to_vec()).ok()
            }
            _ => None,
        };
        self.tests.iter().map(text_of).collect()
    }
}
