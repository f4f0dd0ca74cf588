//! The words and phrases of a query's text.
//!
//! Lines and filters hold text as it arrived, so a term is searched in both of Unicode's canonical forms.

use crate::search_text::{ColumnValue, SearchClause, SearchLiteral, parse_clauses};
use crate::severity::Severity;
use crate::words::{fold_case, for_each_key, is_word_byte, is_word_start};
use memchr::memmem::Finder;
use proto::Error;
use unicode_normalization::UnicodeNormalization;

/// The distinct ways to write `text`: composed (NFC), which comes first, as it is, and decomposed (NFD), as macOS names files.
pub fn unicode_spellings(text: &str) -> Vec<String> {
    let mut spellings = vec![text.nfc().collect(), text.to_owned(), text.nfd().collect()];
    spellings.dedup();
    spellings
}

/// The keys that every text has in which `part` occurs anywhere.
pub(crate) fn keys_of_substring(part: &str) -> Vec<u64> {
    TermSpelling::new(part, true, true).keys()
}

/// A word or phrase that a line must contain, or must not.
#[derive(Debug)]
pub(crate) struct SearchTerm {
    /// The term occurs where any of them does.
    pub(crate) spellings: Vec<TermSpelling>,
    /// It also occurs in lines with one of these hosts, programs or severities.
    names: [Vec<TermSpelling>; 2],
    pub(crate) severities: Vec<Severity>,
    pub(crate) is_excluded: bool,
}

#[derive(Debug)]
pub(crate) struct TermSpelling {
    /// For the term in lower case, which is not empty.
    finder: Finder<'static>,
    /// Whether it may begin inside a word.
    is_open_at_start: bool,
    is_open_at_end: bool,
}

impl SearchTerm {
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Self>, Error> {
        Ok(parse_clauses(text)?.into_iter().map(Self::new).collect())
    }

    fn new(SearchClause { literals, columns, is_excluded }: SearchClause) -> Self {
        let spellings = literals.iter().flat_map(TermSpelling::all_of).collect();
        let mut term = Self { spellings, names: Default::default(), severities: Vec::new(), is_excluded };
        for column in columns {
            match column {
                ColumnValue::Host(name) => term.names[0].extend(TermSpelling::all_of(&name)),
                ColumnValue::Program(name) => term.names[1].extend(TermSpelling::all_of(&name)),
                ColumnValue::Severity(severity) => term.severities.push(severity),
            }
        }
        term
    }

    /// Lists of keys, of which a block with the term has at least one entirely. A severity leaves no key in a filter.
    pub(crate) fn keys(&self) -> Vec<Vec<u64>> {
        let spellings = self.spellings.iter().chain(self.names.iter().flatten());
        let mut keys = Vec::from_iter(
            spellings.map(TermSpelling::keys).chain(self.severities.iter().map(|_| Vec::new())),
        );
        keys.dedup();
        keys
    }

    /// Whether the term occurs in a host, program and labels, which are in lower case.
    pub(crate) fn is_in_source(&self, folded: [&[u8]; 3]) -> bool {
        let is_named = |(names, name): (&Vec<TermSpelling>, &[u8])| names.iter().any(|it| it.is_all_of(name));
        folded.iter().any(|text| self.occurs_in(text)) || self.names.iter().zip(folded).any(is_named)
    }

    fn occurs_in(&self, folded: &[u8]) -> bool {
        self.spellings.iter().any(|spelling| spelling.find(folded, 0).is_some())
    }
}

impl TermSpelling {
    fn all_of(literal: &SearchLiteral) -> Vec<Self> {
        let spellings = unicode_spellings(&literal.text);
        // A decomposed letter begins with an ASCII one, but needs a word boundary no more than the composed one.
        let is_open_at_start =
            literal.is_open_at_start || !spellings[0].bytes().next().is_some_and(is_word_byte);
        spellings.iter().map(|text| Self::new(text, is_open_at_start, literal.is_open_at_end)).collect()
    }

    fn new(text: &str, is_open_at_start: bool, is_open_at_end: bool) -> Self {
        let is_word = |byte: Option<&u8>| byte.is_some_and(|byte| is_word_byte(*byte));
        let mut folded = Vec::new();
        fold_case(text.as_bytes(), &mut folded);
        Self {
            is_open_at_start: is_open_at_start || !is_word(folded.first()),
            is_open_at_end: is_open_at_end || !is_word(folded.last()),
            finder: Finder::new(&folded).into_owned(),
        }
    }

    /// Whether `folded` is the term, or begins with it if its end is open.
    fn is_all_of(&self, folded: &[u8]) -> bool {
        folded.strip_prefix(self.finder.needle()).is_some_and(|rest| rest.is_empty() || self.is_open_at_end)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.finder.needle().len()
    }

    /// The first place in `folded`, from `start` on, where the term occurs.
    pub(crate) fn find(&self, folded: &[u8], mut start: usize) -> Option<usize> {
        loop {
            let at = start + self.finder.find(folded.get(start..)?)?;
            let splits_word = folded.get(at + self.bytes()).is_some_and(|byte| is_word_byte(*byte));
            if (self.is_open_at_end || !splits_word) && (self.is_open_at_start || is_word_start(folded, at)) {
                return Some(at);
            }
            start = at + 1;
        }
    }

    /// The keys that every text with this spelling has. A word at an open end may be part of a longer one, so it gives none.
    fn keys(&self) -> Vec<u64> {
        let mut whole = self.finder.needle();
        if self.is_open_at_start {
            whole = &whole[whole.iter().take_while(|byte| is_word_byte(**byte)).count()..];
        }
        if self.is_open_at_end {
            whole =
                &whole[..whole.len() - whole.iter().rev().take_while(|byte| is_word_byte(**byte)).count()];
        }
        let mut keys = Vec::new();
        for_each_key(whole, |key| keys.push(key));
        // An address follows its groups, and is rarer than they are.
        keys.reverse();
        keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::search_text::{TERMS_MAX, TEXT_BYTES_MAX};
    use proto::Code;

    fn matches(text: &str, line: &[u8]) -> bool {
        let mut folded = Vec::new();
        fold_case(line, &mut folded);
        SearchTerm::parse_all(text).unwrap().iter().all(|term| term.occurs_in(&folded) != term.is_excluded)
    }

    #[test]
    fn terms_match_whole_words_in_any_case() {
        let line =
            "GET /a_b from 10.1.2.3:80 User=Bob timed out - {\"n\":-5} \x1b[1;31mFatal\\nÄrger 发生错误了 x";
        let line = [line.as_bytes(), b"\xffy#012at"].concat();
        let found = [
            "",
            "*",
            "-",
            "get",
            "b",
            "10.1.2.3",
            "10.1.*",
            "user=bob",
            "bob -alice",
            "\"timed out\"",
            "\"timed o\"*",
            "tim*",
            "*med",
            "*ime*",
            "\"-5\"",
            "\"n\":-5",
            "fatal",
            "ärger",
            "错误",
            "x y",
            "at",
            "-\"out timed\"",
        ];
        let absent = [
            "ge",
            "0.1.2.3",
            "10.1.2.33",
            "user=bo",
            "-bob",
            "\"out timed\"",
            "ime*",
            "atal",
            "get put",
            "-tim*",
        ];
        found.iter().for_each(|text| assert!(matches(text, &line), "{text}"));
        absent.iter().for_each(|text| assert!(!matches(text, &line), "{text}"));
    }

    #[test]
    fn alternatives_and_fields_match() {
        let line = br#"warn msg="request done" step="check" {"user":"bob","status": 500}"#;
        for text in
            ["error OR warn", "error|warn", "warn AND done", r#"msg="request done""#, "'request done'"]
        {
            assert!(matches(text, line), "{text}");
        }
        for text in ["step=check", "user=bob", "user=b*", "status:500", r#"-msg="health check""#] {
            assert!(matches(text, line), "{text}");
        }
        for text in ["error OR fatal", "-error|warn", "a OR warn b", r#"msg="request check""#, "user=bo"] {
            assert!(!matches(text, line), "{text}");
        }
    }

    #[test]
    fn an_oversized_text_is_refused() {
        for text in ["a ".repeat(TERMS_MAX + 1), "a".repeat(TEXT_BYTES_MAX + 1)] {
            assert_eq!(SearchTerm::parse_all(&text).unwrap_err().code, Code::BadRequest);
        }
    }

    #[test]
    fn a_text_with_unknown_operators_matches_word_for_word() {
        let line = b"NOT FOUND: select count(*) where a!=b or n>=5 || x";
        for text in
            ["count(*)", "a!=b", "NOT FOUND", "n>=5 || x", "where or select", "OR", "count(*) -sum(*)"]
        {
            assert!(matches(text, line), "{text}");
        }
        for text in ["sum(*)", "a!=c", "NOT there", "x && select", "AND", "-count(*)"] {
            assert!(!matches(text, line), "{text}");
        }
    }
}
