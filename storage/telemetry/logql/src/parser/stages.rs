//! Parses a selector and its pipeline.

use super::Parser;
use crate::extraction::{Extraction, JsonPath};
use crate::label_filter::LabelFilter;
use crate::line_filter::{LineFilter, TextTest};
use crate::pattern::Pattern;
use crate::pipeline::{LabelChoice, LabelSource, Pipeline, Stage};
use crate::selector::StreamSelector;
use crate::template::EntryTemplate;
use crate::units::Unit;
use memchr::memmem::Finder;
use regex::bytes::Regex;
use service_promql::QueryError;
use service_series::{MatchOp, Matcher, compile_search_pattern};
use std::cmp::Ordering::{self, Equal, Greater, Less};

const REGEX_BYTES_MAX: usize = 1 << 20;

/// Longer symbols come before their prefixes.
const MATCH_OPERATORS: [(&str, MatchOp); 4] =
    [("=~", MatchOp::Matches), ("!~", MatchOp::NotMatches), ("!=", MatchOp::NotEqual), ("=", MatchOp::Equal)];

const COMPARISONS: [(&str, &[Ordering]); 5] =
    [("==", &[Equal]), (">=", &[Greater, Equal]), ("<=", &[Less, Equal]), (">", &[Greater]), ("<", &[Less])];

#[derive(Clone, Copy)]
enum TestKind {
    Substring,
    Regex,
    Pattern,
}

/// With whether each is negated.
const LINE_OPERATORS: [(&str, (TestKind, bool)); 6] = [
    ("|=", (TestKind::Substring, false)),
    ("!=", (TestKind::Substring, true)),
    ("|~", (TestKind::Regex, false)),
    ("!~", (TestKind::Regex, true)),
    ("|>", (TestKind::Pattern, false)),
    ("!>", (TestKind::Pattern, true)),
];

impl Parser<'_> {
    pub(super) fn log_expression(&mut self) -> Result<Pipeline, QueryError> {
        if self.scanner.rest().starts_with('(') {
            return self.in_parentheses(Self::log_expression);
        }
        let mut pipeline = Pipeline { selector: self.selector()?, ..Pipeline::default() };
        match self.stages(&mut pipeline)? {
            true => {
                Err(self.scanner.error("unwrap needs a function such as sum_over_time() around the query"))
            }
            false => Ok(pipeline),
        }
    }

    pub(super) fn selector(&mut self) -> Result<StreamSelector, QueryError> {
        self.scanner.expect("{")?;
        let matchers = match self.scanner.rest().starts_with('}') {
            true => Vec::new(),
            false => self.list(|parser| {
                let name = parser.scanner.name()?;
                let operator = parser.scanner.eat_any(&MATCH_OPERATORS);
                parser.matcher(name, operator.ok_or_else(|| parser.scanner.unexpected("=, !=, =~ or !~"))?)
            })?,
        };
        self.scanner.expect("}").map(|()| StreamSelector(matchers.into()))
    }

    /// Adds the stages that come next. Returns true if it has stopped after the keyword `unwrap`.
    pub(super) fn stages(&mut self, pipeline: &mut Pipeline) -> Result<bool, QueryError> {
        loop {
            if let Some((kind, is_negated)) = self.scanner.eat_any(&LINE_OPERATORS) {
                let mut tests = vec![self.text_test(kind)?];
                while self.scanner.eat_keyword("or") {
                    tests.push(self.text_test(kind)?);
                }
                pipeline.push(Stage::LineFilter(LineFilter { tests, is_negated }));
            } else if !self.scanner.eat("|") {
                return Ok(false);
            } else if self.scanner.eat_keyword("unwrap") {
                return Ok(true);
            } else {
                pipeline.push(self.stage()?);
            }
            self.count_part(0)?;
        }
    }

    /// `or` binds less tightly than `and`, a comma or a space.
    pub(super) fn label_filter(&mut self) -> Result<LabelFilter, QueryError> {
        let mut alternatives = Vec::new();
        loop {
            let mut conditions = vec![self.label_condition()?];
            while self.scanner.eat_keyword("and")
                || self.scanner.eat(",")
                || self.scanner.rest().starts_with('(')
                || self.scanner.peek_name().is_some_and(|name| !name.eq_ignore_ascii_case("or"))
            {
                conditions.push(self.label_condition()?);
            }
            alternatives.push(LabelFilter::All(conditions));
            if !self.scanner.eat_keyword("or") {
                return Ok(LabelFilter::Any(alternatives));
            }
        }
    }

    /// What follows a `|`.
    fn stage(&mut self) -> Result<Stage, QueryError> {
        Ok(if self.scanner.eat_keyword("json") {
            let fields = self.field_list()?.into_iter().map(|(label, path)| match JsonPath::parse(&path) {
                Some(path) => Ok((label, path)),
                None => Err(self
                    .scanner
                    .error(format!("expected a path such as a.b[0][\"c\"], found {path:.100}"))),
            });
            Stage::Extraction(Extraction::Json(fields.collect::<Result<_, _>>()?))
        } else if self.scanner.eat_keyword("logfmt") {
            let mut flags = [false; 2];
            while let Some(flag) = self.scanner.eat_any(&[("--strict", 0), ("--keep-empty", 1)]) {
                flags[flag] = true;
            }
            Stage::Extraction(Extraction::Logfmt {
                fields: self.field_list()?,
                is_strict: flags[0],
                keeps_empty: flags[1],
            })
        } else if self.scanner.eat_keyword("regexp") {
            let regex = Some(self.regex()?).filter(|regex| regex.capture_names().any(|name| name.is_some()));
            let missing = || self.scanner.error("regexp needs a named group, such as (?P<status>\\d+)");
            Stage::Extraction(Extraction::Regex(regex.ok_or_else(missing)?))
        } else if self.scanner.eat_keyword("pattern") {
            let pattern = Some(self.pattern()?).filter(Pattern::has_names);
            let missing = || self.scanner.error("pattern needs a named capture, such as <status>");
            Stage::Extraction(Extraction::Pattern(pattern.ok_or_else(missing)?))
        } else if self.scanner.eat_keyword("unpack") {
            Stage::Extraction(Extraction::Unpack)
        } else if self.scanner.eat_keyword("line_format") {
            Stage::LineFormat(self.template()?)
        } else if self.scanner.eat_keyword("label_format") {
            Stage::LabelFormat(self.list(Self::label_assignment)?)
        } else if self.scanner.eat_keyword("decolorize") {
            Stage::Decolorize
        } else if self.scanner.eat_keyword("drop") {
            Stage::Drop(self.list(Self::label_choice)?)
        } else if self.scanner.eat_keyword("keep") {
            Stage::Keep(self.list(|parser| {
                parser.use_label(parser.scanner.peek_name().unwrap_or_default());
                parser.label_choice()
            })?)
        } else {
            Stage::LabelFilter(self.label_filter()?)
        })
    }

    fn text_test(&mut self, kind: TestKind) -> Result<TextTest, QueryError> {
        self.refuse_ip()?;
        self.count_part(0)?;
        match kind {
            TestKind::Substring => {
                Ok(TextTest::Substring(Finder::new(&self.scanner.string()?).into_owned().into()))
            }
            TestKind::Regex => self.regex().map(TextTest::Regex),
            TestKind::Pattern => match self.pattern()? {
                pattern if pattern.has_names() => {
                    Err(self.scanner.error("a pattern filter can only have the capture <_>"))
                }
                pattern => Ok(TextTest::Pattern(pattern)),
            },
        }
    }

    fn label_condition(&mut self) -> Result<LabelFilter, QueryError> {
        if self.scanner.rest().starts_with('(') {
            return self.in_parentheses(Self::label_filter);
        }
        let name = self.scanner.name()?;
        let accepted = match self.scanner.eat_any(&COMPARISONS) {
            Some(accepted) => accepted,
            None => match self.scanner.eat_any(&MATCH_OPERATORS) {
                None => {
                    return Err(self.scanner.error(format!(
                        "{name:.50} is not a supported stage, and no comparison follows it"
                    )));
                }
                Some(MatchOp::Equal) if !self.scanner.is_at_string() => &[Equal][..],
                Some(MatchOp::NotEqual) if !self.scanner.is_at_string() => &[Less, Greater],
                Some(operator) => return self.matcher(name, operator).map(LabelFilter::Text),
            },
        };
        self.refuse_ip()?;
        self.count_part(0)?;
        let units = [Unit::Number, Unit::Duration, Unit::Bytes];
        let convert = |text: &str| units.into_iter().find_map(|unit| Some((unit, unit.parse(text).ok()?)));
        let (unit, bound) = self.scanner.quantity("a number, a duration or a size", convert)?;
        Ok(LabelFilter::Quantity { name: name.to_owned(), unit, accepted, bound })
    }

    fn label_assignment(&mut self) -> Result<(String, LabelSource), QueryError> {
        let name = self.scanner.name()?.to_owned();
        self.scanner.expect("=")?;
        Ok(match self.scanner.is_at_string() {
            true => (name, LabelSource::Template(self.template()?)),
            false => (name, LabelSource::Label(self.scanner.name()?.to_owned())),
        })
    }

    fn template(&mut self) -> Result<EntryTemplate, QueryError> {
        EntryTemplate::parse(&self.scanner.string()?)
            .map_err(|why| self.scanner.error(format!("the template is invalid or not supported: {why}")))
    }

    fn label_choice(&mut self) -> Result<LabelChoice, QueryError> {
        let name = self.scanner.name()?;
        match self.scanner.eat_any(&MATCH_OPERATORS) {
            Some(operator) => self.matcher(name, operator).map(LabelChoice::Value),
            None => Ok(LabelChoice::Name(name.to_owned())),
        }
    }

    /// The optional `label="field", other` of a parser.
    fn field_list(&mut self) -> Result<Vec<(String, String)>, QueryError> {
        if self.scanner.peek_name().is_none() {
            return Ok(Vec::new());
        }
        self.list(|parser| {
            let label = parser.scanner.name()?.to_owned();
            let field = if parser.scanner.eat("=") { parser.scanner.string()? } else { label.clone() };
            Ok((label, field))
        })
    }

    fn matcher(&mut self, name: &str, operator: MatchOp) -> Result<Matcher, QueryError> {
        self.use_label(name);
        let value = self.scanner.string()?;
        let matcher =
            Matcher::new(name, operator, &value).map_err(|error| self.scanner.error(error.message))?;
        self.count_part(matcher.memory_bytes()).map(|()| matcher)
    }

    fn regex(&mut self) -> Result<Regex, QueryError> {
        self.count_part(REGEX_BYTES_MAX)?;
        compile_search_pattern(&self.scanner.string()?, REGEX_BYTES_MAX)
            .map_err(|why| self.scanner.error(format!("the regular expression is invalid: {why}")))
    }

    fn pattern(&mut self) -> Result<Pattern, QueryError> {
        Pattern::parse(&self.scanner.string()?).map_err(|why| self.scanner.error(why))
    }

    fn refuse_ip(&self) -> Result<(), QueryError> {
        if self.scanner.peek_name() == Some("ip") { Err(self.unsupported("ip()")) } else { Ok(()) }
    }
}
