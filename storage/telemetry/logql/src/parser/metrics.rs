//! Parses a metric query into its range aggregations, and the PromQL around them. Operators have the same precedence in both
//! languages, so they are copied in order.

use super::Parser;
use crate::extraction::Extraction;
use crate::metric_query::series_name;
use crate::pipeline::{Pipeline, Stage};
use crate::range_aggregation::{Grouping, RangeAggregation, SampleValue, WindowFunction};
use crate::units::{Unit, parse_seconds};
use service_promql::QueryError;

/// Each is a scan of its own.
const RANGES_MAX: usize = 32;

/// Thirty years.
const DURATION_SECONDS_MAX: f64 = 30.0 * 365.0 * 86_400.0;

/// Longer symbols come before their prefixes.
const OPERATORS: [&str; 12] = ["==", "!=", ">=", "<=", ">", "<", "+", "-", "*", "/", "%", "^"];
const SET_OPERATORS: [&str; 3] = ["and", "or", "unless"];

/// What a range aggregation takes its samples from.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SampleSource {
    Lines,
    Bytes,
    Label,
    LinesOrLabel,
}

/// The parts of a range aggregation's argument.
#[derive(Default)]
struct LogRange {
    pipeline: Pipeline,
    unwrap: Option<SampleValue>,
    /// The range and the offset.
    times_ns: Option<(i64, i64)>,
}

impl Parser<'_> {
    pub(super) fn metric_expression(&mut self) -> Result<String, QueryError> {
        let mut promql = self.operand()?;
        while let Some(operator) = (OPERATORS.into_iter().find(|symbol| self.scanner.eat(symbol)))
            .or_else(|| SET_OPERATORS.into_iter().find(|keyword| self.scanner.eat_keyword(keyword)))
        {
            self.count_part(0)?;
            promql.extend([" ", operator, " "]);
            for keyword in ["bool", "on", "ignoring", "group_left", "group_right"] {
                if self.scanner.eat_keyword(keyword) {
                    promql.extend([keyword, " "]);
                    if keyword != "bool" && self.is_at_name_list() {
                        promql += &format!("({}) ", self.name_list(keyword != "ignoring")?.join(", "));
                    } else if keyword.starts_with("group") {
                        promql += "() ";
                    }
                }
            }
            promql += &self.operand()?;
        }
        Ok(promql)
    }

    fn operand(&mut self) -> Result<String, QueryError> {
        if self.scanner.rest().starts_with('(') {
            return Ok(format!("({})", self.in_parentheses(Self::metric_expression)?));
        }
        if self.scanner.rest().starts_with('{') {
            return Err(self
                .scanner
                .error("a selector needs a range and a function here, such as rate({app=\"shop\"}[5m])"));
        }
        let Some(name) = self.scanner.peek_name().map(str::to_ascii_lowercase) else {
            return Ok(format!("({})", self.number()?));
        };
        if let Some((function, source)) = range_function(&name) {
            self.scanner.name()?;
            return self.range_aggregation(&name, function, source);
        }
        let parse_call: fn(&mut Self, &str) -> Result<String, QueryError> = match &*name {
            "sum" | "avg" | "min" | "max" | "count" | "stddev" | "stdvar" | "topk" | "bottomk" => {
                Self::aggregation
            }
            "approx_topk" => |parser, _| parser.aggregation("topk"),
            "sort" | "sort_desc" => {
                |parser, name| Ok(format!("{name}({})", parser.in_parentheses(Self::metric_expression)?))
            }
            "vector" => |parser, _| Ok(format!("vector({})", parser.in_parentheses(Self::number)?)),
            "label_replace" => |parser, _| parser.in_parentheses(Self::label_replace),
            "rate_counter" | "variants" => return Err(self.unsupported(&name)),
            _ => {
                return Err(self
                    .scanner
                    .unexpected("a selector such as {app=\"shop\"}, or a function of LogQL"));
            }
        };
        self.scanner.name()?;
        parse_call(self, &name)
    }

    fn aggregation(&mut self, name: &str) -> Result<String, QueryError> {
        let (leading, index) = (self.grouping()?, self.ranges.len());
        let (parameter, operand) = self.in_parentheses(|parser| {
            let mut parameter = String::new();
            if name.ends_with('k') {
                parameter = format!("{}, ", parser.number()?);
                parser.scanner.expect(",")?;
            }
            Ok((parameter, parser.metric_expression()?))
        })?;
        let grouping = if leading.is_some() { leading } else { self.grouping()? };
        let grouping = grouping.unwrap_or(Grouping { names: Vec::new(), is_by: true });
        let keyword = if grouping.is_by { "by" } else { "without" };
        let promql = format!("{name} {keyword} ({}) ({parameter}{operand})", grouping.names.join(", "));
        if let Some(range) = self.ranges.get_mut(index).filter(|_| operand == range_selector(index)) {
            group_while_reading(range, name, grouping);
        }
        Ok(promql)
    }

    fn label_replace(&mut self) -> Result<String, QueryError> {
        let mut promql = format!("label_replace({}", self.metric_expression()?);
        for is_source_label in [false, false, true, false] {
            self.scanner.expect(",")?;
            let argument = self.scanner.string()?;
            if is_source_label {
                self.use_label(&argument);
            }
            promql += &format!(", {}", serde_json::Value::from(argument));
        }
        Ok(promql + ")")
    }

    fn range_aggregation(
        &mut self,
        name: &str,
        mut function: WindowFunction,
        source: SampleSource,
    ) -> Result<String, QueryError> {
        let range = self.in_parentheses(|parser| {
            if let WindowFunction::Quantile(fraction) = &mut function {
                *fraction = parser.number()?;
                parser.scanner.expect(",")?;
            }
            parser.log_range()
        })?;
        let refuse = |why: &str| Err(self.scanner.error(format!("{name} {why}")));
        let Some((range_ns, offset_ns)) = range.times_ns else {
            return refuse("needs a range, such as [5m]");
        };
        let value = match (source, range.unwrap) {
            (SampleSource::Lines | SampleSource::LinesOrLabel, None) => SampleValue::One,
            (SampleSource::Bytes, None) => SampleValue::Bytes,
            (SampleSource::Label | SampleSource::LinesOrLabel, Some(label)) => label,
            (SampleSource::Label, None) => return refuse("needs a stage | unwrap LABEL"),
            (SampleSource::Lines | SampleSource::Bytes, Some(_)) => {
                return refuse("cannot have a stage unwrap");
            }
        };
        let grouping = match function {
            WindowFunction::Sum | WindowFunction::Rate => None,
            WindowFunction::Absent => Some(Grouping { names: Vec::new(), is_by: true }),
            _ => self.grouping()?,
        };
        if self.ranges.len() == RANGES_MAX {
            return Err(self.scanner.error(format!("the query has more than {RANGES_MAX} ranges")));
        }
        self.ranges.push(RangeAggregation {
            pipeline: range.pipeline,
            value,
            function,
            range_ns,
            offset_ns,
            grouping,
            named_columns: Vec::new(),
        });
        Ok(range_selector(self.ranges.len() - 1))
    }

    /// The range may follow the selector, the pipeline, or parentheses around either.
    fn log_range(&mut self) -> Result<LogRange, QueryError> {
        let mut range = match self.scanner.rest().starts_with('(') {
            true => self.in_parentheses(Self::log_range)?,
            false => LogRange {
                pipeline: Pipeline { selector: self.selector()?, ..Pipeline::default() },
                ..LogRange::default()
            },
        };
        self.range_times(&mut range)?;
        if range.unwrap.is_none() && self.stages(&mut range.pipeline)? {
            range.unwrap = Some(self.unwrap()?);
        }
        self.range_times(&mut range).map(|()| range)
    }

    fn range_times(&mut self, range: &mut LogRange) -> Result<(), QueryError> {
        if range.times_ns.is_some() || !self.scanner.eat("[") {
            return Ok(());
        }
        let to_ns = |text: &str| {
            parse_seconds(text)
                .filter(|it| it.abs() <= DURATION_SECONDS_MAX)
                .map(|it| (it * 1e3).round() as i64 * 1_000_000)
        };
        let range_ns =
            self.scanner.quantity("a duration from 1ms to 30y", |text| to_ns(text).filter(|ns| *ns > 0))?;
        self.scanner.expect("]")?;
        let offset_ns = if self.scanner.eat_keyword("offset") {
            self.scanner.quantity("a duration up to 30y", to_ns)?
        } else {
            0
        };
        range.times_ns = Some((range_ns, offset_ns));
        Ok(())
    }

    /// What follows the keyword.
    fn unwrap(&mut self) -> Result<SampleValue, QueryError> {
        let first = self.scanner.name()?;
        let unit = match (first, self.scanner.rest().starts_with('(')) {
            (_, false) => Unit::Number,
            ("duration" | "duration_seconds", true) => Unit::Duration,
            ("bytes", true) => Unit::Bytes,
            _ => return Err(self.unsupported(&format!("the conversion {first}"))),
        };
        let name =
            if unit == Unit::Number { first } else { self.in_parentheses(|parser| parser.scanner.name())? };
        let mut filters = Vec::new();
        while self.scanner.eat("|") {
            filters.push(Stage::LabelFilter(self.label_filter()?));
        }
        Ok(SampleValue::Label { name: name.to_owned(), unit, filters })
    }

    fn grouping(&mut self) -> Result<Option<Grouping>, QueryError> {
        let is_by = self.scanner.eat_keyword("by");
        if !is_by && !self.scanner.eat_keyword("without") {
            return Ok(None);
        }
        Ok(Some(Grouping { names: self.name_list(is_by)?, is_by }))
    }

    /// After `group_left`, a parenthesis may also begin the operand.
    fn is_at_name_list(&self) -> bool {
        let inside = self.scanner.rest().strip_prefix('(').and_then(|rest| rest.split(')').next());
        inside.is_some_and(|inside| !inside.contains('('))
    }

    fn name_list(&mut self, are_used: bool) -> Result<Vec<String>, QueryError> {
        let names = self.in_parentheses(|parser| match parser.scanner.rest().starts_with(')') {
            true => Ok(Vec::new()),
            false => parser.list(|parser| parser.scanner.name().map(str::to_owned)),
        })?;
        if are_used {
            names.iter().for_each(|name| self.use_label(name));
        }
        Ok(names)
    }

    fn number(&mut self) -> Result<f64, QueryError> {
        self.scanner.quantity("a number, a selector or a function", |text| text.parse().ok())
    }
}

fn range_selector(index: usize) -> String {
    format!("sum_over_time({}[1ms])", series_name(index))
}

fn range_function(name: &str) -> Option<(WindowFunction, SampleSource)> {
    Some(match name {
        "count_over_time" => (WindowFunction::Sum, SampleSource::Lines),
        "rate" => (WindowFunction::Rate, SampleSource::LinesOrLabel),
        "bytes_over_time" => (WindowFunction::Sum, SampleSource::Bytes),
        "bytes_rate" => (WindowFunction::Rate, SampleSource::Bytes),
        "absent_over_time" => (WindowFunction::Absent, SampleSource::LinesOrLabel),
        "sum_over_time" => (WindowFunction::Sum, SampleSource::Label),
        "avg_over_time" => (WindowFunction::Average, SampleSource::Label),
        "min_over_time" => (WindowFunction::Min, SampleSource::Label),
        "max_over_time" => (WindowFunction::Max, SampleSource::Label),
        "first_over_time" => (WindowFunction::First, SampleSource::Label),
        "last_over_time" => (WindowFunction::Last, SampleSource::Label),
        "stdvar_over_time" => (WindowFunction::Variance, SampleSource::Label),
        "stddev_over_time" => (WindowFunction::Deviation, SampleSource::Label),
        "quantile_over_time" => (WindowFunction::Quantile(0.0), SampleSource::Label),
        _ => return None,
    })
}

/// Moves the grouping of the aggregation `outer` into the scan of its operand, where that gives the same result.
fn group_while_reading(range: &mut RangeAggregation, outer: &str, grouping: Grouping) {
    let commutes = matches!(
        (outer, range.function),
        ("sum", WindowFunction::Sum | WindowFunction::Rate)
            | ("min", WindowFunction::Min)
            | ("max", WindowFunction::Max)
    );
    let is_unwrapped =
        |name: &String| matches!(&range.value, SampleValue::Label { name: label, .. } if label == name);
    if !commutes || range.grouping.is_some() || grouping.names.iter().any(is_unwrapped) {
        return;
    }
    // As in Loki, a last parser whose labels nothing uses is not run, and so has no errors.
    let needs_labels =
        !grouping.is_by || !grouping.names.is_empty() || matches!(range.value, SampleValue::Label { .. });
    while !needs_labels
        && matches!(range.pipeline.stages.last(), Some(Stage::Extraction(parser)) if !matches!(parser, Extraction::Unpack))
    {
        range.pipeline.stages.pop();
    }
    range.grouping = Some(grouping);
}
