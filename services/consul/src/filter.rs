//! Filter expressions for `?filter=`, such as `"v2" in ServiceTags and ServicePort != 80`.
//!
//! ```text
//! either := both ("or" both)*           both := one ("and" one)*
//! one    := "not" one | "(" either ")" | match
//! match  := selector ("==" | "!=" | "contains" | "not contains" | "matches" | "not matches") value
//!         | selector "is" ["not"] "empty" | value ["not"] "in" selector
//! selector := name ("." name | "[" string "]")*      string := "…" | `…`
//! ```

use regex_lite::Regex;
use serde_json::Value;
use std::iter::Peekable;
use std::vec::IntoIter;

/// The maximum length of a filter, in bytes.
const BYTES_MAX: usize = 4 << 10;

/// The maximum nesting of parentheses and `not`.
const DEPTH_MAX: usize = 64;

/// See the module.
#[derive(Debug)]
pub(crate) enum FilterExpression {
    All(Vec<Self>),
    Any(Vec<Self>),
    Not(Box<Self>),
    Is(Selector, String),
    Has(Selector, String),
    IsEmpty(Selector),
    Matches(Selector, Regex),
}

/// The path to a value in a row.
type Selector = Vec<String>;

#[derive(Clone, Debug, PartialEq)]
enum FilterToken {
    Word(String),
    Text(String),
    Sign(&'static str),
}

impl FilterExpression {
    /// Parses a filter expression.
    ///
    /// # Errors
    /// A description of the syntax error.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        if text.len() > BYTES_MAX {
            return Err(format!("it is longer than {BYTES_MAX} bytes"));
        }
        let mut reading = FilterParser { tokens: tokenize(text)?.into_iter().peekable(), depth: 0 };
        let filter = reading.parse_or()?;
        match reading.tokens.next() {
            None => Ok(filter),
            Some(token) => Err(format!("it has unexpected trailing input: {token:?}")),
        }
    }

    /// Whether a row matches.
    ///
    /// # Errors
    /// If a selector names a field that rows do not have.
    pub(crate) fn evaluate(&self, row: &Value) -> Result<bool, String> {
        Ok(match self {
            Self::All(of) => {
                for one in of {
                    if !one.evaluate(row)? {
                        return Ok(false);
                    }
                }
                true
            }
            Self::Any(of) => {
                for one in of {
                    if one.evaluate(row)? {
                        return Ok(true);
                    }
                }
                false
            }
            Self::Not(one) => !one.evaluate(row)?,
            Self::Is(at, value) => {
                resolve_selector(row, at)?.is_some_and(|found| comparison_text(found) == *value)
            }
            Self::Has(at, value) => resolve_selector(row, at)?.is_some_and(|found| match found {
                Value::Array(list) => list.iter().any(|one| comparison_text(one) == *value),
                Value::Object(map) => map.contains_key(value),
                one => comparison_text(one).contains(value.as_str()),
            }),
            Self::IsEmpty(at) => resolve_selector(row, at)?.is_none_or(|found| match found {
                Value::Array(list) => list.is_empty(),
                Value::Object(map) => map.is_empty(),
                one => comparison_text(one).is_empty(),
            }),
            Self::Matches(at, pattern) => {
                resolve_selector(row, at)?.is_some_and(|found| pattern.is_match(&comparison_text(found)))
            }
        })
    }
}

/// The text by which a value is compared.
fn comparison_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Null => String::new(),
        other => other.to_string(),
    }
}

/// The value at a selector's path. All rows have the same top-level fields; nested fields are optional.
fn resolve_selector<'a>(row: &'a Value, at: &[String]) -> Result<Option<&'a Value>, String> {
    let (first, rest) = at.split_first().expect("a selector has a name");
    let found = row.get(first).ok_or_else(|| format!("Selector {:?} is not valid", at.join(".")))?;
    Ok(rest.iter().try_fold(found, |found, name| found.get(name)))
}

struct FilterParser {
    tokens: Peekable<IntoIter<FilterToken>>,
    depth: usize,
}

impl FilterParser {
    fn parse_or(&mut self) -> Result<FilterExpression, String> {
        let mut of = vec![self.parse_and()?];
        while self.accept_keyword("or") {
            of.push(self.parse_and()?);
        }
        Ok(if of.len() == 1 { of.remove(0) } else { FilterExpression::Any(of) })
    }

    fn parse_and(&mut self) -> Result<FilterExpression, String> {
        let mut of = vec![self.parse_unary()?];
        while self.accept_keyword("and") {
            of.push(self.parse_unary()?);
        }
        Ok(if of.len() == 1 { of.remove(0) } else { FilterExpression::All(of) })
    }

    fn parse_unary(&mut self) -> Result<FilterExpression, String> {
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(format!("nesting is deeper than {DEPTH_MAX} levels"));
        }
        let one = if self.accept_keyword("not") {
            FilterExpression::Not(Box::new(self.parse_unary()?))
        } else if self.accept_symbol("(") {
            let inner = self.parse_or()?;
            if !self.accept_symbol(")") {
                return Err("a bracket is not closed".to_owned());
            }
            inner
        } else {
            self.parse_comparison()?
        };
        self.depth -= 1;
        Ok(one)
    }

    fn parse_comparison(&mut self) -> Result<FilterExpression, String> {
        let first = self.tokens.next().ok_or("it ends too early")?;
        if matches!(self.tokens.peek(), Some(FilterToken::Word(word)) if word == "in")
            || matches!(first, FilterToken::Text(_))
        {
            let is_not = self.accept_keyword("not");
            if !self.accept_keyword("in") {
                return Err("a value must be followed by `in`".to_owned());
            }
            let has = FilterExpression::Has(self.parse_selector(None)?, token_value(first)?);
            return Ok(negate_if(is_not, has));
        }
        let at = self.parse_selector(Some(first))?;
        if self.accept_symbol("==") {
            return Ok(FilterExpression::Is(at, self.parse_value()?));
        }
        if self.accept_symbol("!=") {
            return Ok(negate_if(true, FilterExpression::Is(at, self.parse_value()?)));
        }
        if self.accept_keyword("is") {
            let is_not = self.accept_keyword("not");
            return match self.accept_keyword("empty") {
                true => Ok(negate_if(is_not, FilterExpression::IsEmpty(at))),
                false => Err("`is` must be followed by `empty` or `not empty`".to_owned()),
            };
        }
        let is_not = self.accept_keyword("not");
        if self.accept_keyword("contains") {
            return Ok(negate_if(is_not, FilterExpression::Has(at, self.parse_value()?)));
        }
        if self.accept_keyword("matches") {
            let pattern = Regex::new(&self.parse_value()?).map_err(|error| error.to_string())?;
            return Ok(negate_if(is_not, FilterExpression::Matches(at, pattern)));
        }
        // `80 not in Ports`, with a value that looks like a name.
        if is_not && at.len() == 1 && self.accept_keyword("in") {
            return Ok(negate_if(true, FilterExpression::Has(self.parse_selector(None)?, at.concat())));
        }
        Err(format!("{} is not compared with anything", at.join(".")))
    }

    fn parse_selector(&mut self, first: Option<FilterToken>) -> Result<Selector, String> {
        let Some(FilterToken::Word(word)) = first.or_else(|| self.tokens.next()) else {
            return Err("the name of a field is missing".to_owned());
        };
        let mut at: Selector = word.split('.').map(str::to_owned).collect();
        while self.accept_symbol("[") {
            at.push(self.parse_value()?);
            if !self.accept_symbol("]") {
                return Err("a square bracket is not closed".to_owned());
            }
        }
        match at.iter().any(String::is_empty) {
            true => Err(format!("{word} is not the name of a field")),
            false => Ok(at),
        }
    }

    fn parse_value(&mut self) -> Result<String, String> {
        token_value(self.tokens.next().ok_or("a value is missing")?)
    }

    fn accept_keyword(&mut self, word: &str) -> bool {
        self.tokens.next_if(|token| matches!(token, FilterToken::Word(found) if found == word)).is_some()
    }

    fn accept_symbol(&mut self, sign: &str) -> bool {
        self.tokens.next_if(|token| matches!(token, FilterToken::Sign(found) if *found == sign)).is_some()
    }
}

fn token_value(token: FilterToken) -> Result<String, String> {
    match token {
        FilterToken::Word(text) | FilterToken::Text(text) => Ok(text),
        FilterToken::Sign(sign) => Err(format!("{sign} is not a value")),
    }
}

fn negate_if(is_not: bool, filter: FilterExpression) -> FilterExpression {
    if is_not { FilterExpression::Not(Box::new(filter)) } else { filter }
}

fn tokenize(text: &str) -> Result<Vec<FilterToken>, String> {
    const SIGNS: [&str; 6] = ["==", "!=", "(", ")", "[", "]"];
    let (mut tokens, mut rest) = (Vec::new(), text.trim_start());
    while let Some(first) = rest.chars().next() {
        let length = if let Some(sign) = SIGNS.into_iter().find(|sign| rest.starts_with(sign)) {
            tokens.push(FilterToken::Sign(sign));
            sign.len()
        } else if matches!(first, '"' | '`') {
            let (text, length) = parse_quoted(&rest[1..], first)?;
            tokens.push(FilterToken::Text(text));
            length + 1
        } else {
            let is_of_word =
                |letter: char| letter.is_alphanumeric() || matches!(letter, '_' | '.' | '-' | ':' | '/');
            let length = rest.find(|letter| !is_of_word(letter)).unwrap_or(rest.len());
            if length == 0 {
                return Err(format!("unexpected character {first:?}"));
            }
            tokens.push(FilterToken::Word(rest[..length].to_owned()));
            length
        };
        rest = rest[length..].trim_start();
    }
    Ok(tokens)
}

/// Parses a quoted string; returns it and its length including the closing quote.
fn parse_quoted(text: &str, quote: char) -> Result<(String, usize), String> {
    let (mut value, mut letters) = (String::new(), text.char_indices());
    while let Some((at, letter)) = letters.next() {
        match letter {
            _ if letter == quote => return Ok((value, at + 1)),
            '\\' if quote == '"' => match letters.next() {
                Some((_, 'n')) => value.push('\n'),
                Some((_, 't')) => value.push('\t'),
                Some((_, escaped)) => value.push(escaped),
                None => break,
            },
            _ => value.push(letter),
        }
    }
    Err("a quote is not closed".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn rows_are_chosen() {
        let row = json!({
            "Node": "n1", "ServicePort": 80, "ServiceTags": ["prod", "v2"], "Service": {"Meta": {"a.b": "x y"}}, "Kind": "",
        });
        for (filter, wanted) in [
            (r#"Node == "n1""#, true),
            ("Node != n1", false),
            ("ServicePort == 80", true),
            (r#""prod" in ServiceTags"#, true),
            ("`v3` not in ServiceTags", true),
            ("v2 in ServiceTags and not Node == n2", true),
            ("v3 not in ServiceTags", true),
            ("ServiceTags contains `v3` or (Node == n1 and ServiceTags contains v2)", true),
            (r#"Service.Meta["a.b"] == "x y""#, true),
            (r#"Service.Meta["c"] == """#, false),
            ("a.b in Service.Meta", true),
            ("Kind is empty and ServiceTags is not empty", true),
            (r#"Node matches "^n[0-9]$""#, true),
            ("Node not matches n", false),
        ] {
            assert_eq!(FilterExpression::parse(filter).unwrap().evaluate(&row), Ok(wanted), "{filter}");
        }
        assert!(
            FilterExpression::parse("Nod == n1").unwrap().evaluate(&row).unwrap_err().contains("\"Nod\"")
        );
    }

    #[test]
    fn nonsense_is_refused() {
        let deep = "(".repeat(1_000);
        for bad in [
            "",
            "not a valid expression((",
            "Node",
            "Node ==",
            "== 1",
            "Node == \"a",
            "a == b c",
            "(a == b",
            "a is",
            &deep,
        ] {
            assert!(FilterExpression::parse(bad).is_err(), "{bad}");
        }
    }

    proptest! {
        /// The parser never panics, whatever the input.
        #[test]
        fn any_text(words in prop::collection::vec("not|in|is|empty|and|or|==|!=|\\(|\\)|\\[|\\]|\"|`|a\\.?|matches|contains|ü|\\\\", 0..12)) {
            if let Ok(filter) = FilterExpression::parse(&words.join(" ")) {
                drop(filter.evaluate(&json!({"a": {"a": 1}})));
            }
        }
    }
}
