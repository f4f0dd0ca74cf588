//! Parses a query. `stages.rs` reads selectors and pipelines, and `metrics.rs` what is around them.

mod metrics;
mod stages;

use crate::entry::{HOST_LABEL, LEVEL_LABEL, PROGRAM_LABEL};
use crate::log_query::LogQuery;
use crate::metric_query::MetricQuery;
use crate::range_aggregation::RangeAggregation;
use crate::scanner::Scanner;
use crate::selector::StreamSelector;
use service_promql::{Query, QueryError};
use std::sync::Arc;

const TEXT_BYTES_MAX: usize = 64 << 10;

/// The most parentheses and calls around any part.
const DEPTH_MAX: usize = 32;

/// The most matchers, filters and stages, each of which runs for every line.
const PARTS_MAX: usize = 256;

/// For a query's regular expressions.
const MEMORY_BYTES_MAX: usize = 32 << 20;

/// A query of either kind.
#[derive(Clone, Debug)]
pub enum LogqlQuery {
    /// It gives entries.
    Log(LogQuery),
    /// It gives numbers.
    Metric(MetricQuery),
}

impl LogqlQuery {
    /// Parses and checks a query. Its regular expressions can take long to compile.
    ///
    /// # Errors
    /// [`QueryError::Parse`], with the position of the mistake or of what is not supported.
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        let mut parser = Parser::new(text)?;
        if parser
            .scanner
            .rest()
            .trim_start_matches(|it: char| it == '(' || it.is_whitespace())
            .starts_with('{')
        {
            let pipeline = parser.log_expression()?.into();
            parser.expect_end(
                "a stage such as |= \"text\" or | json; a range needs a function such as rate()",
            )?;
            return Ok(Self::Log(LogQuery { pipeline, memory_bytes: parser.memory_bytes }));
        }
        let promql = parser.metric_expression()?;
        parser.expect_end("an operator")?;
        let outer = Query::parse_for_logql(&promql).map_err(|error| match error {
            // Its position is one in the translation.
            QueryError::Parse { message, .. } => Scanner::new(text).error(message),
            other => other,
        })?;
        for range in &mut parser.ranges {
            range.named_columns.clone_from(&parser.named_columns);
        }
        let ranges = parser.ranges.into_iter().map(Arc::new).collect();
        Ok(Self::Metric(MetricQuery { outer, ranges, memory_bytes: parser.memory_bytes }))
    }
}

impl MetricQuery {
    /// As [`LogqlQuery::parse`], and refuses a query that gives entries.
    ///
    /// # Errors
    /// [`QueryError::Parse`].
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        match LogqlQuery::parse(text)? {
            LogqlQuery::Metric(query) => Ok(query),
            LogqlQuery::Log(_) => Err(Scanner::new(text)
                .error("expected a query for numbers, such as count_over_time({app=\"shop\"}[5m])")),
        }
    }
}

impl StreamSelector {
    /// Parses a selector without a pipeline.
    ///
    /// # Errors
    /// [`QueryError::Parse`].
    pub fn parse(text: &str) -> Result<Self, QueryError> {
        let mut parser = Parser::new(text)?;
        let selector = parser.selector()?;
        parser.expect_end("only a selector").map(|()| selector)
    }
}

struct Parser<'a> {
    scanner: Scanner<'a>,
    ranges: Vec<RangeAggregation>,
    named_columns: Vec<&'static str>,
    depth: usize,
    parts: usize,
    /// Roughly what the parsed query holds.
    memory_bytes: usize,
}

impl<'a> Parser<'a> {
    fn new(text: &'a str) -> Result<Self, QueryError> {
        let scanner = Scanner::new(text);
        if text.len() > TEXT_BYTES_MAX {
            return Err(scanner.error(format!("the query exceeds {TEXT_BYTES_MAX} bytes")));
        }
        Ok(Self {
            scanner,
            ranges: Vec::new(),
            named_columns: Vec::new(),
            depth: 0,
            parts: 0,
            memory_bytes: 4 * text.len(),
        })
    }

    fn expect_end(&self, expected: &str) -> Result<(), QueryError> {
        if self.scanner.rest().is_empty() { Ok(()) } else { Err(self.scanner.unexpected(expected)) }
    }

    /// Parses `(`, what `inside` parses, and `)`.
    fn in_parentheses<T>(
        &mut self,
        inside: impl FnOnce(&mut Self) -> Result<T, QueryError>,
    ) -> Result<T, QueryError> {
        self.scanner.expect("(")?;
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(self.scanner.error(format!("the query nests deeper than {DEPTH_MAX} levels")));
        }
        let value = inside(self)?;
        self.depth -= 1;
        self.scanner.expect(")").map(|()| value)
    }

    /// Parses one or more items with commas between them.
    fn list<T>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, QueryError>,
    ) -> Result<Vec<T>, QueryError> {
        let mut items = vec![item(self)?];
        while self.scanner.eat(",") {
            self.count_part(0)?;
            items.push(item(self)?);
        }
        Ok(items)
    }

    /// Notes that the query selects, keeps, groups or matches by a label.
    fn use_label(&mut self, name: &str) {
        for column in [HOST_LABEL, PROGRAM_LABEL, LEVEL_LABEL] {
            if column == name && !self.named_columns.contains(&column) {
                self.named_columns.push(column);
            }
        }
    }

    fn count_part(&mut self, memory_bytes: usize) -> Result<(), QueryError> {
        (self.parts, self.memory_bytes) = (self.parts + 1, self.memory_bytes + memory_bytes);
        if self.parts > PARTS_MAX {
            return Err(self
                .scanner
                .error(format!("the query has more than {PARTS_MAX} matchers, filters and stages")));
        }
        if self.memory_bytes > MEMORY_BYTES_MAX {
            return Err(self.scanner.error("the query has too many regular expressions"));
        }
        Ok(())
    }

    fn unsupported(&self, name: &str) -> QueryError {
        self.scanner.error(format!("{name:.50} is not supported"))
    }
}
