//! A recursive-descent parser for PromQL, which also checks types. This file has operators and calls; `selectors` and
//! `durations` have the rest.
//!
//! A query's length, depth, selectors and regular expressions are bounded, so no text can exhaust a node.

mod durations;
mod selectors;

use crate::duration::QueryDurations;
use crate::error::{QueryError, SyntaxError};
use crate::expression::{Aggregation, BinaryOperation, Cardinality, Expression, ExpressionKind};
use crate::expression::{Grouping, VectorMatching};
use crate::functions::{Function, Signature, ValueType};
use crate::lexer::{Token, tokenize};
use crate::operators::{AggregationOperator, BinaryOperator, POWER_PRECEDENCE, ValueOperator};

/// Grafana expands a variable with many values into one long regular expression.
const QUERY_BYTES_MAX: usize = 64 << 10;

const DEPTH_MAX: usize = 128;

/// The most binary operators. Each costs time for each series and step.
const OPERATORS_MAX: usize = 1_024;

/// The most matchers, label names or arguments in one list. Each of them costs time for each series.
const LIST_ITEMS_MAX: usize = 128;

pub(crate) struct ParsedQuery {
    pub(crate) expression: Expression,
    /// Whether a duration has `step()` or `range()`. Without their values it is a placeholder, and the text must be parsed again.
    pub(crate) uses_query_durations: bool,
}

pub(crate) fn parse(text: &str, query_durations: Option<QueryDurations>) -> Result<ParsedQuery, QueryError> {
    let parse_all = || {
        if text.len() > QUERY_BYTES_MAX {
            return Err(SyntaxError::new(0, format!("the query is longer than {QUERY_BYTES_MAX} bytes")));
        }
        let mut parser = Parser {
            tokens: tokenize(text)?,
            next: 0,
            depth: 0,
            selectors: 0,
            regexes: 0,
            operators: 0,
            matcher_bytes: 0,
            query_durations,
            query_duration_uses: 0,
        };
        let expression = parser.expression(0)?;
        match parser.peek() {
            Token::End => {
                Ok(ParsedQuery { expression, uses_query_durations: parser.query_duration_uses > 0 })
            }
            _ => Err(parser.unexpected("an operator or the end of the query")),
        }
    };
    parse_all().map_err(|error| error.locate_in(text))
}

struct Parser<'a> {
    tokens: Vec<(usize, Token<'a>)>,
    /// The index of the next token; it never passes [`Token::End`].
    next: usize,
    depth: usize,
    selectors: usize,
    regexes: usize,
    operators: usize,
    matcher_bytes: usize,
    query_durations: Option<QueryDurations>,
    query_duration_uses: usize,
}

impl<'a> Parser<'a> {
    /// Parses operands joined by operators of at least `precedence_min`.
    fn expression(&mut self, precedence_min: u8) -> Result<Expression, SyntaxError> {
        self.depth += 1;
        self.check_depth(self.depth)?;
        let first = self.operand()?;
        let (mut left_type, mut operations) = (first.value_type, Vec::new());
        while let Some((operator, precedence)) = self.peek_operator()
            && precedence >= precedence_min
        {
            let operation = self.binary_operation(left_type, operator, precedence)?;
            if left_type == ValueType::Scalar {
                left_type = operation.right.value_type;
            }
            operations.push(operation);
        }
        self.depth -= 1;
        if operations.is_empty() {
            Ok(first)
        } else {
            self.node(ExpressionKind::Chain(Box::new(first), operations))
        }
    }

    fn peek_operator(&self) -> Option<(BinaryOperator, u8)> {
        match self.peek() {
            Token::Symbol(symbol) => BinaryOperator::from_name(symbol),
            Token::Identifier(name) => BinaryOperator::from_name(&name.to_ascii_lowercase()),
            _ => None,
        }
    }

    fn binary_operation(
        &mut self,
        left_type: ValueType,
        mut operator: BinaryOperator,
        precedence: u8,
    ) -> Result<BinaryOperation, SyntaxError> {
        self.operators += 1;
        if self.operators > OPERATORS_MAX {
            return Err(self.error(format!("the query has more than {OPERATORS_MAX} operators")));
        }
        let offset = self.offset();
        self.next += 1;
        if self.accept("bool") {
            let BinaryOperator::Value(ValueOperator::Filter(comparison)) = operator else {
                return Err(SyntaxError::new(offset, "only comparisons take the modifier bool"));
            };
            operator = BinaryOperator::Value(ValueOperator::Bool(comparison));
        }
        let matching = self.vector_matching()?;
        let right = self.expression(POWER_PRECEDENCE.min(precedence + 1))?;
        let binary = BinaryOperation { operator, matching, right };
        check_binary_operation(left_type, &binary).map_err(|why| SyntaxError::new(offset, why))?;
        Ok(binary)
    }

    fn vector_matching(&mut self) -> Result<VectorMatching, SyntaxError> {
        let Some(grouping) = self.grouping("on", "ignoring")? else { return Ok(VectorMatching::default()) };
        let cardinality = if self.accept("group_left") {
            Cardinality::ManyToOne
        } else if self.accept("group_right") {
            Cardinality::OneToMany
        } else {
            return Ok(VectorMatching { grouping, ..VectorMatching::default() });
        };
        let included = if self.is_next("(") { self.label_names()? } else { Vec::new() };
        Ok(VectorMatching { grouping, cardinality, included })
    }

    fn grouping(&mut self, only: &str, except: &str) -> Result<Option<Grouping>, SyntaxError> {
        Ok(if self.accept(only) {
            Some(Grouping::Only(self.label_names()?))
        } else if self.accept(except) {
            Some(Grouping::Except(self.label_names()?))
        } else {
            None
        })
    }

    fn label_names(&mut self) -> Result<Vec<String>, SyntaxError> {
        self.list("(", ")", Self::label_name)
    }

    fn operand(&mut self) -> Result<Expression, SyntaxError> {
        if self.is_next("-") || self.is_next("+") {
            return self.signed_operand();
        }
        let is_parenthesized = self.accept("(");
        let operand = if is_parenthesized { self.expression(0)? } else { self.primary()? };
        if is_parenthesized {
            self.expect(")")?;
        }
        self.suffixes(operand, is_parenthesized)
    }

    fn signed_operand(&mut self) -> Result<Expression, SyntaxError> {
        let (offset, is_negated) = (self.offset(), self.is_next("-"));
        self.next += 1;
        let operand = self.expression(POWER_PRECEDENCE)?;
        if !is_numeric(operand.value_type) {
            let why = format!("a sign needs a scalar or an instant vector, got {}", operand.value_type);
            return Err(SyntaxError::new(offset, why));
        }
        if is_negated { self.node(ExpressionKind::Negation(Box::new(operand))) } else { Ok(operand) }
    }

    fn primary(&mut self) -> Result<Expression, SyntaxError> {
        let literal = match self.peek().clone() {
            Token::Number(number) => ExpressionKind::Number(number),
            Token::String(text) => ExpressionKind::String(text),
            Token::Identifier(_) if self.is_next("inf") => ExpressionKind::Number(f64::INFINITY),
            Token::Identifier(_) if self.is_next("nan") => ExpressionKind::Number(f64::NAN),
            Token::Identifier(name) => return self.named_expression(name),
            Token::Symbol("{") => return self.selector(None, self.offset()),
            _ => return Err(self.unexpected("an expression")),
        };
        self.next += 1;
        self.node(literal)
    }

    /// An aggregation, a call or a selector.
    fn named_expression(&mut self, name: &str) -> Result<Expression, SyntaxError> {
        let offset = self.offset();
        self.next += 1;
        if let Some(operator) = AggregationOperator::from_name(&name.to_ascii_lowercase())
            && ["(", "by", "without"].iter().any(|word| self.is_next(word))
        {
            return self.aggregation(operator, name, offset);
        }
        if !self.is_next("(") {
            return self.selector(Some(name), offset);
        }
        let function = Function::from_name(name)
            .ok_or_else(|| SyntaxError::new(offset, format!("unknown or unsupported function {name:?}")))?;
        let arguments = self.arguments(function.signature(), name, offset)?;
        if matches!(function, Function::LabelReplace) {
            self.count_regex(offset)?;
        }
        self.node(ExpressionKind::Call(function, arguments))
    }

    fn aggregation(
        &mut self,
        operator: AggregationOperator,
        name: &str,
        offset: usize,
    ) -> Result<Expression, SyntaxError> {
        use AggregationOperator::{BottomK, CountValues, LimitK, LimitRatio, Quantile, TopK};
        let required: &[ValueType] = match operator {
            CountValues => &[ValueType::String, ValueType::InstantVector],
            Quantile | TopK | BottomK | LimitK | LimitRatio => &[ValueType::Scalar, ValueType::InstantVector],
            _ => &[ValueType::InstantVector],
        };
        let leading = self.grouping("by", "without")?;
        let arguments = self.arguments(Signature { required, optional: None }, name, offset)?;
        let grouping = match leading {
            Some(grouping) => grouping,
            None => self.grouping("by", "without")?.unwrap_or(Grouping::Only(Vec::new())),
        };
        self.node(ExpressionKind::Aggregation(Aggregation { operator, grouping, arguments }))
    }

    fn arguments(
        &mut self,
        Signature { required, optional }: Signature,
        name: &str,
        offset: usize,
    ) -> Result<Vec<Expression>, SyntaxError> {
        let optional = optional.into_iter().flat_map(|(kind, count)| std::iter::repeat_n(kind, count));
        let mut expected = required.iter().copied().chain(optional);
        let arguments = self.list("(", ")", |parser| {
            let (offset, argument) = (parser.offset(), parser.expression(0)?);
            let why = match expected.next() {
                Some(kind) if kind == argument.value_type => return Ok(argument),
                Some(kind) => {
                    format!("expected type {kind} in call to {name:?}, got {}", argument.value_type)
                }
                None => format!("too many arguments in call to {name:?}"),
            };
            Err(SyntaxError::new(offset, why))
        })?;
        match required.get(arguments.len()) {
            Some(kind) => {
                Err(SyntaxError::new(offset, format!("missing {kind} argument in call to {name:?}")))
            }
            None => Ok(arguments),
        }
    }

    /// Parses items between two symbols, separated by commas. A comma may follow the last item.
    fn list<T>(
        &mut self,
        open: &str,
        close: &str,
        mut item: impl FnMut(&mut Self) -> Result<T, SyntaxError>,
    ) -> Result<Vec<T>, SyntaxError> {
        self.expect(open)?;
        let mut items = Vec::new();
        while !self.accept(close) {
            if items.len() == LIST_ITEMS_MAX {
                return Err(self.error(format!("the list has more than {LIST_ITEMS_MAX} items")));
            }
            items.push(item(self)?);
            if !self.accept(",") && !self.is_next(close) {
                return Err(self.unexpected(&format!("\",\" or {close:?}")));
            }
        }
        Ok(items)
    }

    fn node(&self, kind: ExpressionKind) -> Result<Expression, SyntaxError> {
        let expression = Expression::new(kind);
        self.check_depth(expression.height)?;
        Ok(expression)
    }

    fn check_depth(&self, depth: usize) -> Result<(), SyntaxError> {
        if depth > DEPTH_MAX {
            return Err(self.error(format!("the query is nested more than {DEPTH_MAX} levels deep")));
        }
        Ok(())
    }

    fn peek(&self) -> &Token<'a> {
        &self.tokens[self.next].1
    }

    fn offset(&self) -> usize {
        self.tokens[self.next].0
    }

    /// Whether the next token is this symbol, or this keyword in any case.
    fn is_next(&self, word: &str) -> bool {
        match self.peek() {
            Token::Symbol(symbol) => *symbol == word,
            Token::Identifier(name) => name.eq_ignore_ascii_case(word),
            _ => false,
        }
    }

    fn accept(&mut self, word: &str) -> bool {
        let is_next = self.is_next(word);
        self.next += usize::from(is_next);
        is_next
    }

    fn expect(&mut self, symbol: &str) -> Result<(), SyntaxError> {
        if self.accept(symbol) { Ok(()) } else { Err(self.unexpected(&format!("{symbol:?}"))) }
    }

    fn unexpected(&self, expected: &str) -> SyntaxError {
        self.error(format!("unexpected {}, expected {expected}", self.peek()))
    }

    fn error(&self, message: impl Into<String>) -> SyntaxError {
        SyntaxError::new(self.offset(), message)
    }
}

fn is_numeric(value_type: ValueType) -> bool {
    matches!(value_type, ValueType::Scalar | ValueType::InstantVector)
}

fn check_binary_operation(left_type: ValueType, binary: &BinaryOperation) -> Result<(), String> {
    let BinaryOperation { operator, matching, right } = binary;
    let operands = [left_type, right.value_type];
    if let Some(operand) = operands.into_iter().find(|operand| !is_numeric(*operand)) {
        return Err(format!("an operator needs scalars or instant vectors, got {operand}"));
    }
    if let Grouping::Only(on) = &matching.grouping
        && let Some(name) = matching.included.iter().find(|name| on.contains(name))
    {
        return Err(format!("label {name:?} must not occur in both the on and the group clause"));
    }
    let scalars = operands.iter().filter(|operand| **operand == ValueType::Scalar).count();
    let why = match operator {
        BinaryOperator::Set(_) if scalars > 0 => "the operators and, or and unless need instant vectors",
        BinaryOperator::Set(_) if matching.cardinality != Cardinality::OneToOne => {
            "the operators and, or and unless take no group_left or group_right"
        }
        BinaryOperator::Value(ValueOperator::Filter(_)) if scalars == 2 => {
            "comparisons between scalars must use the modifier bool"
        }
        _ if scalars > 0 && !matching.grouping.names().is_empty() => {
            "on and ignoring need two instant vectors"
        }
        _ => return Ok(()),
    };
    Err(why.to_owned())
}
