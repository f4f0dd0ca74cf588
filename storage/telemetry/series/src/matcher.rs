//! Conditions on labels, as in PromQL's selectors.

use crate::labels::{Labels, NAME_LABEL, key_value};
use crate::pattern::{SEARCH_CACHE_BYTES, compile_matcher};
use proto::{Code, Error};
use regex_automata::meta::Regex;

/// The most memory of a compiled expression. Dashboards send alternatives of hundreds of hosts.
const REGEX_BYTES_MAX: usize = 2 << 20;

/// How a label's value is compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MatchOp {
    /// `=`
    Equal,
    /// `!=`
    NotEqual,
    /// `=~`: a regular expression matches the whole value.
    Matches,
    /// `!~`
    NotMatches,
}

/// A condition on one label. A missing label has the empty value.
#[derive(Clone, Debug)]
pub struct Matcher {
    name: String,
    op: MatchOp,
    value: String,
    regex: Option<Regex>,
}

impl Matcher {
    /// Creates a condition.
    ///
    /// # Errors
    /// [`Code::BadRequest`] for an invalid or costly regular expression.
    pub fn new(name: &str, op: MatchOp, value: &str) -> Result<Self, Error> {
        let invalid = |why: String| {
            let message = format!("the regular expression for {} is invalid: {why}", name.escape_debug());
            Error::new(Code::BadRequest, message)
        };
        let regex = match op {
            MatchOp::Equal | MatchOp::NotEqual => None,
            MatchOp::Matches | MatchOp::NotMatches => {
                Some(compile_matcher(value, REGEX_BYTES_MAX).map_err(invalid)?)
            }
        };
        Ok(Self { name: name.to_owned(), op, value: value.to_owned(), regex })
    }

    /// Whether a series meets the condition.
    pub fn matches(&self, labels: &Labels) -> bool {
        self.matches_value(labels.get(&self.name).unwrap_or_default())
    }

    /// Whether a value of the label meets the condition.
    pub fn matches_value(&self, value: &str) -> bool {
        let is_match = self.regex.as_ref().map_or_else(|| value == self.value, |regex| regex.is_match(value));
        is_match == matches!(self.op, MatchOp::Equal | MatchOp::Matches)
    }

    /// The memory that it holds, in bytes.
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>()
            + self.name.len()
            + self.value.len()
            + self.regex.as_ref().map_or(0, Regex::memory_usage)
    }

    pub(crate) fn is_regex(&self) -> bool {
        self.regex.is_some()
    }

    /// The label's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The comparison.
    pub fn op(&self) -> MatchOp {
        self.op
    }

    /// The value or regular expression.
    pub fn value(&self) -> &str {
        &self.value
    }
}

pub(crate) fn all_match(matchers: &[Matcher], key: &str) -> bool {
    matchers.iter().all(|matcher| matcher.matches_value(key_value(key, &matcher.name).unwrap_or_default()))
}

/// The memory that the matchers need while one thread uses them.
pub(crate) fn search_bytes(matchers: &[Matcher]) -> usize {
    matchers.iter().filter(|matcher| matcher.is_regex()).count() * SEARCH_CACHE_BYTES
}

/// What the key of each matching series starts with.
pub(crate) fn key_prefix(matchers: &[Matcher]) -> String {
    let name = matchers.iter().find(|matcher| matcher.name == NAME_LABEL && matcher.op == MatchOp::Equal);
    name.map(|name| format!("{}\0", name.value)).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expressions_match_whole_values_and_missing_labels_are_empty() {
        let labels = Labels::from_pairs([("job", "api")]);
        let holds = |name, op, value| Matcher::new(name, op, value).unwrap().matches(&labels);
        assert!(holds("job", MatchOp::Matches, "db|a.i") && !holds("job", MatchOp::Matches, "ap|pi"));
        assert!(holds("zone", MatchOp::Equal, "") && holds("zone", MatchOp::NotMatches, ".+"));
        assert!(!holds("job", MatchOp::NotEqual, "api"));
        assert!(Matcher::new("job", MatchOp::Matches, "a)|(b").is_err());
    }
}
