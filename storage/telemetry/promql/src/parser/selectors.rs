//! Parses selectors, and what may follow an operand: a range, a subquery, `offset` and `@`.

use super::Parser;
use crate::duration::MINUTE_MS;
use crate::error::SyntaxError;
use crate::expression::{AtModifier, Expression, ExpressionKind, Selector, Subquery, TimeModifiers};
use crate::functions::ValueType;
use crate::grid::TIME_MS_MAX;
use crate::lexer::Token;
use service_series::{Labels, MatchOp, Matcher, NAME_LABEL};

/// Each selector is a read of the store.
const SELECTORS_MAX: usize = 256;

/// A short regular expression can compile to megabytes.
const REGEXES_MAX: usize = 64;
const MATCHER_BYTES_MAX: usize = 8 << 20;

/// The step of `[1h:]`: Prometheus' default evaluation interval.
const SUBQUERY_STEP_MS_DEFAULT: i64 = MINUTE_MS;

impl Parser<'_> {
    /// Parses the rest of a selector that starts at `offset`, after its bare `name`.
    pub(super) fn selector(&mut self, name: Option<&str>, offset: usize) -> Result<Expression, SyntaxError> {
        let mut matchers = if self.is_next("{") { self.list("{", "}", Self::matcher)? } else { Vec::new() };
        if let Some(name) = name {
            if matchers.iter().any(|matcher| matcher.name() == NAME_LABEL) {
                return Err(SyntaxError::new(offset, "the metric name must not be set twice"));
            }
            matchers.insert(0, new_matcher(NAME_LABEL, MatchOp::Equal, name, offset)?);
        }
        let no_labels = Labels::default();
        if matchers.iter().all(|matcher| matcher.matches(&no_labels)) {
            return Err(SyntaxError::new(offset, "a selector must contain at least one non-empty matcher"));
        }
        self.selectors += 1;
        if self.selectors > SELECTORS_MAX {
            return Err(SyntaxError::new(
                offset,
                format!("the query has more than {SELECTORS_MAX} selectors"),
            ));
        }
        let (id, modifiers) = (self.selectors, TimeModifiers::default());
        self.node(ExpressionKind::Selector(Selector { id, matchers, range_ms: None, modifiers }))
    }

    /// `label="value"`, or a quoted metric name.
    fn matcher(&mut self) -> Result<Matcher, SyntaxError> {
        let (offset, is_quoted) = (self.offset(), matches!(self.peek(), Token::String(_)));
        let name = self.label_name()?;
        let operator = match self.peek() {
            Token::Symbol("=") => MatchOp::Equal,
            Token::Symbol("!=") => MatchOp::NotEqual,
            Token::Symbol("=~") => MatchOp::Matches,
            Token::Symbol("!~") => MatchOp::NotMatches,
            _ if is_quoted => return new_matcher(NAME_LABEL, MatchOp::Equal, &name, offset),
            _ => return Err(self.unexpected("one of =, !=, =~ and !~")),
        };
        if matches!(operator, MatchOp::Matches | MatchOp::NotMatches) {
            self.count_regex(offset)?;
        }
        self.next += 1;
        let Token::String(value) = self.peek() else { return Err(self.unexpected("a quoted value")) };
        let matcher = new_matcher(&name, operator, value, self.offset())?;
        self.matcher_bytes += matcher.memory_bytes();
        if self.matcher_bytes > MATCHER_BYTES_MAX {
            return Err(self.error(format!(
                "the query's regular expressions compile to more than {} MiB",
                MATCHER_BYTES_MAX >> 20
            )));
        }
        self.next += 1;
        Ok(matcher)
    }

    pub(super) fn count_regex(&mut self, offset: usize) -> Result<(), SyntaxError> {
        self.regexes += 1;
        if self.regexes > REGEXES_MAX {
            let why = format!("the query has more than {REGEXES_MAX} regular expressions");
            return Err(SyntaxError::new(offset, why));
        }
        Ok(())
    }

    pub(super) fn label_name(&mut self) -> Result<String, SyntaxError> {
        let name = match self.peek() {
            Token::Identifier(name) => (*name).to_owned(),
            Token::String(name) if !name.is_empty() => name.clone(),
            _ => return Err(self.unexpected("a label name")),
        };
        self.next += 1;
        Ok(name)
    }

    /// Applies the ranges and modifiers that follow `operand`. Only a subquery may follow parentheses.
    pub(super) fn suffixes(
        &mut self,
        mut operand: Expression,
        mut is_parenthesized: bool,
    ) -> Result<Expression, SyntaxError> {
        loop {
            if self.is_next("[") {
                operand = self.range_or_subquery(operand, is_parenthesized)?;
                is_parenthesized = false;
            } else if self.is_next("offset") || self.is_next("@") {
                match &mut operand.kind {
                    ExpressionKind::Selector(selector) if !is_parenthesized => {
                        self.time_modifier(&mut selector.modifiers)?;
                    }
                    ExpressionKind::Subquery(subquery) if !is_parenthesized => {
                        self.time_modifier(&mut subquery.modifiers)?;
                    }
                    _ => return Err(self.error("offset and @ must follow a selector or a subquery")),
                }
            } else {
                return Ok(operand);
            }
        }
    }

    fn range_or_subquery(
        &mut self,
        operand: Expression,
        is_parenthesized: bool,
    ) -> Result<Expression, SyntaxError> {
        let offset = self.offset();
        self.next += 1;
        let range_ms = self.positive_duration_ms()?;
        let step_ms = match self.accept(":") {
            true if self.is_next("]") => Some(SUBQUERY_STEP_MS_DEFAULT),
            true => Some(self.positive_duration_ms()?),
            false => None,
        };
        self.expect("]")?;
        let kind = match step_ms {
            Some(step_ms) => new_subquery(operand, range_ms, step_ms),
            None => new_range_selector(operand, range_ms, is_parenthesized),
        };
        self.node(kind.map_err(|why| SyntaxError::new(offset, why))?)
    }

    fn time_modifier(&mut self, modifiers: &mut TimeModifiers) -> Result<(), SyntaxError> {
        let (offset, is_at) = (self.offset(), self.is_next("@"));
        self.next += 1;
        let is_repeated = match is_at {
            true => modifiers.at.replace(self.at_modifier()?).is_some(),
            false => modifiers.offset_ms.replace(self.offset_ms()?).is_some(),
        };
        if is_repeated {
            return Err(SyntaxError::new(offset, "offset and @ may each be set only once"));
        }
        Ok(())
    }

    fn at_modifier(&mut self) -> Result<AtModifier, SyntaxError> {
        for (name, modifier) in [("start", AtModifier::QueryStart), ("end", AtModifier::QueryEnd)] {
            if self.accept(name) {
                self.expect("(")?;
                self.expect(")")?;
                return Ok(modifier);
            }
        }
        let sign = self.sign();
        let Token::Number(seconds) = *self.peek() else {
            return Err(self.unexpected("a Unix time, start() or end()"));
        };
        let time_ms = (seconds * 1000.0).round() as i64;
        if time_ms > TIME_MS_MAX {
            return Err(self.error("the time is out of range"));
        }
        self.next += 1;
        Ok(AtModifier::UnixMs(sign * time_ms))
    }

    pub(super) fn sign(&mut self) -> i64 {
        if !self.accept("+") && self.accept("-") { -1 } else { 1 }
    }
}

fn new_matcher(name: &str, operator: MatchOp, value: &str, offset: usize) -> Result<Matcher, SyntaxError> {
    Matcher::new(name, operator, value).map_err(|error| SyntaxError::new(offset, error.message))
}

fn new_subquery(inner: Expression, range_ms: i64, step_ms: i64) -> Result<ExpressionKind, String> {
    if inner.value_type != ValueType::InstantVector {
        return Err(format!("a subquery needs an instant vector, got {}", inner.value_type));
    }
    let modifiers = TimeModifiers::default();
    Ok(ExpressionKind::Subquery(Box::new(Subquery { inner, range_ms, step_ms, modifiers })))
}

fn new_range_selector(
    operand: Expression,
    range_ms: i64,
    is_parenthesized: bool,
) -> Result<ExpressionKind, String> {
    match operand.kind {
        ExpressionKind::Selector(selector) if !is_parenthesized && selector.range_ms.is_none() => {
            if selector.modifiers.offset_ms.is_some() || selector.modifiers.at.is_some() {
                return Err("the range must come before offset and @".into());
            }
            Ok(ExpressionKind::Selector(Selector { range_ms: Some(range_ms), ..selector }))
        }
        _ => Err("only a selector takes a range; write a subquery as [5m:]".into()),
    }
}
