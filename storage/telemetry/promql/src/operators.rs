//! PromQL's binary and aggregation operators: their names, precedence and arithmetic.

/// An operator that computes a value from two values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ArithmeticOperator {
    Add,
    Subtract,
    Multiply,
    Divide,
    /// LogQL's division, which gives NaN for a divisor of zero.
    DivideOrNan,
    Modulo,
    Power,
    Atan2,
}

impl ArithmeticOperator {
    pub(crate) fn apply(self, left: f64, right: f64) -> f64 {
        match self {
            Self::Add => left + right,
            Self::Subtract => left - right,
            Self::Multiply => left * right,
            Self::DivideOrNan if right == 0.0 => f64::NAN,
            Self::Divide | Self::DivideOrNan => left / right,
            Self::Modulo => left % right,
            Self::Power => left.powf(right),
            Self::Atan2 => left.atan2(right),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ComparisonOperator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
}

impl ComparisonOperator {
    pub(crate) fn holds(self, left: f64, right: f64) -> bool {
        match self {
            Self::Equal => left == right,
            Self::NotEqual => left != right,
            Self::Less => left < right,
            Self::LessOrEqual => left <= right,
            Self::Greater => left > right,
            Self::GreaterOrEqual => left >= right,
        }
    }
}

/// A binary operator that looks at values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueOperator {
    Arithmetic(ArithmeticOperator),
    /// A comparison that drops the values for which it does not hold.
    Filter(ComparisonOperator),
    /// A comparison with the modifier `bool`: it gives 0 or 1.
    Bool(ComparisonOperator),
}

impl ValueOperator {
    /// The result for two values. A filter that holds gives `kept`.
    pub(crate) fn apply(self, left: f64, right: f64, kept: f64) -> Option<f64> {
        match self {
            Self::Arithmetic(operator) => Some(operator.apply(left, right)),
            Self::Filter(comparison) => comparison.holds(left, right).then_some(kept),
            Self::Bool(comparison) => Some(f64::from(comparison.holds(left, right))),
        }
    }

    pub(crate) fn keeps_name(self) -> bool {
        matches!(self, Self::Filter(_))
    }
}

/// A binary operator that looks only at labels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SetOperator {
    And,
    Or,
    Unless,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BinaryOperator {
    Value(ValueOperator),
    Set(SetOperator),
}

/// The precedence of `^`: the highest, and the only one that associates to the right.
pub(crate) const POWER_PRECEDENCE: u8 = 6;

impl BinaryOperator {
    /// The operator with this symbol or lowercase name, and its precedence.
    pub(crate) fn from_name(name: &str) -> Option<(Self, u8)> {
        let arithmetic = |operator| Self::Value(ValueOperator::Arithmetic(operator));
        let filter = |comparison| Self::Value(ValueOperator::Filter(comparison));
        Some(match name {
            "or" => (Self::Set(SetOperator::Or), 1),
            "and" => (Self::Set(SetOperator::And), 2),
            "unless" => (Self::Set(SetOperator::Unless), 2),
            "==" => (filter(ComparisonOperator::Equal), 3),
            "!=" => (filter(ComparisonOperator::NotEqual), 3),
            "<" => (filter(ComparisonOperator::Less), 3),
            "<=" => (filter(ComparisonOperator::LessOrEqual), 3),
            ">" => (filter(ComparisonOperator::Greater), 3),
            ">=" => (filter(ComparisonOperator::GreaterOrEqual), 3),
            "+" => (arithmetic(ArithmeticOperator::Add), 4),
            "-" => (arithmetic(ArithmeticOperator::Subtract), 4),
            "*" => (arithmetic(ArithmeticOperator::Multiply), 5),
            "/" => (arithmetic(ArithmeticOperator::Divide), 5),
            "%" => (arithmetic(ArithmeticOperator::Modulo), 5),
            "atan2" => (arithmetic(ArithmeticOperator::Atan2), 5),
            "^" => (arithmetic(ArithmeticOperator::Power), POWER_PRECEDENCE),
            _ => return None,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AggregationOperator {
    Sum,
    Avg,
    Count,
    Group,
    Min,
    Max,
    Stddev,
    Stdvar,
    Quantile,
    CountValues,
    TopK,
    BottomK,
    LimitK,
    LimitRatio,
}

impl AggregationOperator {
    /// The operator with this lowercase name.
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Some(match name {
            "sum" => Self::Sum,
            "avg" => Self::Avg,
            "count" => Self::Count,
            "group" => Self::Group,
            "min" => Self::Min,
            "max" => Self::Max,
            "stddev" => Self::Stddev,
            "stdvar" => Self::Stdvar,
            "quantile" => Self::Quantile,
            "count_values" => Self::CountValues,
            "topk" => Self::TopK,
            "bottomk" => Self::BottomK,
            "limitk" => Self::LimitK,
            "limit_ratio" => Self::LimitRatio,
            _ => return None,
        })
    }
}
