//! The words and phrases of a query's text.
//!
//! Lines and filters hold text as it arrived, so a term is searched in both of Unicode's canonical forms.

use crate::words::{fold_case, for_each_key, is_word_byte, is_word_start};
use memchr::memmem::Finder;
use proto::{Code, Error};
use unicode_normalization::UnicodeNormalization;

const TEXT_BYTES_MAX: usize = 1 << 10;
const TERMS_MAX: usize = 32;

/// The distinct ways to write `text`: composed (NFC), which comes first, as it is, and decomposed (NFD), as macOS names files.
pub fn unicode_spellings(text: &str) -> Vec<String> {
    let mut spellings = vec![text.nfc().collect(), text.to_owned(), text.nfd().collect()];
    spellings.dedup();
    spellings
}

/// A word or phrase that a line must contain, or must not.
#[derive(Debug)]
pub(crate) struct SearchTerm {
    /// The term occurs where any of them does.
    pub(crate) spellings: Vec<TermSpelling>,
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
    /// Splits a query's text. Quotes that do not enclose a whole term are part of it, as in `"level":"error"`.
    pub(crate) fn parse_all(text: &str) -> Result<Vec<Self>, Error> {
        let refuse = |limit: String| Error::new(Code::BadRequest, format!("the search text exceeds {limit}"));
        if text.len() > TEXT_BYTES_MAX {
            return Err(refuse(format!("{TEXT_BYTES_MAX} bytes")));
        }
        let (mut terms, mut rest) = (Vec::new(), text.trim_start());
        while !rest.is_empty() {
            let (term, after) = Self::parse_first(rest);
            terms.extend(Some(term).filter(|term| term.spellings[0].bytes() > 0));
            rest = after.trim_start();
        }
        if terms.len() > TERMS_MAX { Err(refuse(format!("{TERMS_MAX} terms"))) } else { Ok(terms) }
    }

    fn parse_first(text: &str) -> (Self, &str) {
        let ends_term = |rest: &str| rest.chars().next().is_none_or(char::is_whitespace);
        let excluded = text.strip_prefix('-').filter(|rest| !ends_term(rest));
        let text = excluded.unwrap_or(text);
        let (is_open_at_start, text) = (text.starts_with('*'), text.trim_start_matches('*'));
        let phrase = text.strip_prefix('"').and_then(|quoted| quoted.split_once('"'));
        let phrase = phrase.filter(|(_, rest)| ends_term(rest.trim_start_matches('*')));
        let (body, rest) = phrase.unwrap_or_else(|| {
            let word = text.split(char::is_whitespace).next().unwrap_or(text);
            text.split_at(word.trim_end_matches('*').len())
        });
        let spellings = unicode_spellings(body);
        let is_word = |byte: Option<&u8>| byte.is_some_and(|byte| is_word_byte(*byte));
        // A decomposed letter begins with an ASCII one, but needs a word boundary no more than the composed one.
        let is_open_at_start = is_open_at_start || !is_word(spellings[0].as_bytes().first());
        let prepare = |spelling: &String| {
            let mut folded = Vec::new();
            fold_case(spelling.as_bytes(), &mut folded);
            TermSpelling {
                is_open_at_start: is_open_at_start || !is_word(folded.first()),
                is_open_at_end: rest.starts_with('*') || !is_word(folded.last()),
                finder: Finder::new(&folded).into_owned(),
            }
        };
        let term =
            Self { spellings: spellings.iter().map(prepare).collect(), is_excluded: excluded.is_some() };
        (term, rest.trim_start_matches('*'))
    }

    pub(crate) fn occurs_in(&self, folded: &[u8]) -> bool {
        self.spellings.iter().any(|spelling| spelling.find(folded, 0).is_some())
    }
}

impl TermSpelling {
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
    pub(crate) fn keys(&self) -> Vec<u64> {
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
    fn an_oversized_text_is_refused() {
        for text in ["a ".repeat(TERMS_MAX + 1), "a".repeat(TEXT_BYTES_MAX + 1)] {
            assert_eq!(SearchTerm::parse_all(&text).unwrap_err().code, Code::BadRequest);
        }
    }
}
