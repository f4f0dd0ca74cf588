//! The syntax tree of a query. The parser builds only trees whose types are right, and the evaluator relies on that.

use crate::functions::{Function, ValueType};
use crate::operators::{AggregationOperator, ArithmeticOperator, BinaryOperator, ValueOperator};
use service_series::Matcher;

#[derive(Debug)]
pub(crate) struct Expression {
    pub(crate) kind: ExpressionKind,
    pub(crate) value_type: ValueType,
    /// The levels of the tree from here down. The parser bounds it, so that recursion cannot overflow the stack.
    pub(crate) height: usize,
}

#[derive(Debug)]
pub(crate) enum ExpressionKind {
    Number(f64),
    String(String),
    Selector(Selector),
    Subquery(Box<Subquery>),
    Negation(Box<Expression>),
    /// An operand, and the operations that are applied to it in turn. A long chain is thus no deep tree.
    Chain(Box<Expression>, Vec<BinaryOperation>),
    Aggregation(Aggregation),
    Call(Function, Vec<Expression>),
}

impl Expression {
    pub(crate) fn new(kind: ExpressionKind) -> Self {
        let value_type = match &kind {
            ExpressionKind::Number(_) => ValueType::Scalar,
            ExpressionKind::String(_) => ValueType::String,
            ExpressionKind::Selector(Selector { range_ms: None, .. }) => ValueType::InstantVector,
            ExpressionKind::Selector(_) | ExpressionKind::Subquery(_) => ValueType::RangeVector,
            ExpressionKind::Negation(operand) => operand.value_type,
            ExpressionKind::Chain(..)
                if kind.children().iter().all(|operand| operand.value_type == ValueType::Scalar) =>
            {
                ValueType::Scalar
            }
            ExpressionKind::Chain(..) | ExpressionKind::Aggregation(_) => ValueType::InstantVector,
            ExpressionKind::Call(function, _) => function.result_type(),
        };
        let height = 1 + kind.children().iter().map(|child| child.height).max().unwrap_or(0);
        Self { kind, value_type, height }
    }

    /// Roughly the memory of the tree, without its strings and label names.
    pub(crate) fn memory_bytes(&self) -> usize {
        let below: usize = match &self.kind {
            ExpressionKind::Selector(selector) => selector.matchers.iter().map(Matcher::memory_bytes).sum(),
            kind => kind.children().into_iter().map(Self::memory_bytes).sum(),
        };
        2 * size_of::<BinaryOperation>() + below
    }

    /// Whether it has `@ start()` or `@ end()`.
    pub(crate) fn is_anchored_to_range(&self) -> bool {
        let at = match &self.kind {
            ExpressionKind::Selector(selector) => selector.modifiers.at,
            ExpressionKind::Subquery(subquery) => subquery.modifiers.at,
            _ => None,
        };
        matches!(at, Some(AtModifier::QueryStart | AtModifier::QueryEnd))
            || self.kind.children().into_iter().any(Self::is_anchored_to_range)
    }

    /// Makes each division by zero give NaN.
    pub(crate) fn use_logql_division(&mut self) {
        match &mut self.kind {
            ExpressionKind::Number(_) | ExpressionKind::String(_) | ExpressionKind::Selector(_) => {}
            ExpressionKind::Subquery(subquery) => subquery.inner.use_logql_division(),
            ExpressionKind::Negation(operand) => operand.use_logql_division(),
            ExpressionKind::Chain(first, operations) => {
                first.use_logql_division();
                for BinaryOperation { operator, right, .. } in operations {
                    if let BinaryOperator::Value(ValueOperator::Arithmetic(arithmetic)) = operator
                        && *arithmetic == ArithmeticOperator::Divide
                    {
                        *arithmetic = ArithmeticOperator::DivideOrNan;
                    }
                    right.use_logql_division();
                }
            }
            ExpressionKind::Aggregation(Aggregation { arguments, .. })
            | ExpressionKind::Call(_, arguments) => {
                arguments.iter_mut().for_each(Self::use_logql_division);
            }
        }
    }

    /// The text of an expression of type string, which is always a literal.
    pub(crate) fn text(&self) -> &str {
        match &self.kind {
            ExpressionKind::String(text) => text,
            _ => unreachable!("the parser checked that the expression is a string"),
        }
    }
}

impl ExpressionKind {
    pub(crate) fn children(&self) -> Vec<&Expression> {
        match self {
            Self::Number(_) | Self::String(_) | Self::Selector(_) => Vec::new(),
            Self::Subquery(subquery) => vec![&subquery.inner],
            Self::Negation(operand) => vec![operand],
            Self::Chain(first, operations) => {
                std::iter::once(&**first).chain(operations.iter().map(|operation| &operation.right)).collect()
            }
            Self::Aggregation(Aggregation { arguments, .. }) | Self::Call(_, arguments) => {
                arguments.iter().collect()
            }
        }
    }
}

/// `name{label="value"}`, or with a range `name[5m]`.
#[derive(Debug)]
pub(crate) struct Selector {
    /// Unique within the query.
    pub(crate) id: usize,
    pub(crate) matchers: Vec<Matcher>,
    pub(crate) range_ms: Option<i64>,
    pub(crate) modifiers: TimeModifiers,
}

/// `inner[range:step]`.
#[derive(Debug)]
pub(crate) struct Subquery {
    pub(crate) inner: Expression,
    pub(crate) range_ms: i64,
    pub(crate) step_ms: i64,
    pub(crate) modifiers: TimeModifiers,
}

/// `offset` and `@`.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TimeModifiers {
    pub(crate) offset_ms: Option<i64>,
    pub(crate) at: Option<AtModifier>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AtModifier {
    UnixMs(i64),
    QueryStart,
    QueryEnd,
}

/// An operator with its right operand.
#[derive(Debug)]
pub(crate) struct BinaryOperation {
    pub(crate) operator: BinaryOperator,
    pub(crate) matching: VectorMatching,
    pub(crate) right: Expression,
}

/// How a binary operator pairs the series of two vectors.
#[derive(Debug, Default)]
pub(crate) struct VectorMatching {
    pub(crate) grouping: Grouping,
    pub(crate) cardinality: Cardinality,
    /// The labels that the result takes from the "one" side.
    pub(crate) included: Vec<String>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cardinality {
    #[default]
    OneToOne,
    /// `group_left`.
    ManyToOne,
    /// `group_right`.
    OneToMany,
}

/// The labels that put series into the same group.
#[derive(Clone, Debug)]
pub(crate) enum Grouping {
    /// `by` and `on`.
    Only(Vec<String>),
    /// `without` and `ignoring`, which also leave out the metric name.
    Except(Vec<String>),
}

impl Default for Grouping {
    fn default() -> Self {
        Self::Except(Vec::new())
    }
}

impl Grouping {
    pub(crate) fn names(&self) -> &[String] {
        let (Self::Only(names) | Self::Except(names)) = self;
        names
    }
}

#[derive(Debug)]
pub(crate) struct Aggregation {
    pub(crate) operator: AggregationOperator,
    pub(crate) grouping: Grouping,
    /// The parameter, if the operator has one, and then the vector.
    pub(crate) arguments: Vec<Expression>,
}
