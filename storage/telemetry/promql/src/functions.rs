//! The table of supported functions, with the types of their arguments.

use service_series::WindowUse;
use std::fmt;

/// The type of an expression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    Scalar,
    String,
    InstantVector,
    RangeVector,
}

impl fmt::Display for ValueType {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Scalar => "scalar",
            Self::String => "string",
            Self::InstantVector => "instant vector",
            Self::RangeVector => "range vector",
        })
    }
}

/// A function of a window's count, sum and extremes, which rollups also have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SummaryFunction {
    Avg,
    Count,
    Max,
    Min,
    Present,
    Sum,
}

/// A function of how values change within a window. It needs two samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TrendFunction {
    Delta,
    Deriv,
    Idelta,
    Increase,
    Irate,
    PredictLinear,
    Rate,
}

/// A function of a window's individual samples.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SampleFunction {
    Changes,
    First,
    Last,
    Mad,
    Quantile,
    Resets,
    Stddev,
    Stdvar,
    TimeOfFirst,
    TimeOfLast,
    TimeOfMax,
    TimeOfMin,
}

/// A function that reduces each window of a range vector to a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WindowFunction {
    Summary(SummaryFunction),
    Trend(TrendFunction),
    Samples(SampleFunction),
}

impl WindowFunction {
    pub(crate) fn window_use(self) -> WindowUse {
        use SampleFunction::{Changes, First, Last, Resets, TimeOfFirst, TimeOfLast};
        match self {
            Self::Summary(_) | Self::Samples(Last | TimeOfLast) => WindowUse::Totals,
            Self::Trend(TrendFunction::Delta | TrendFunction::Increase | TrendFunction::Rate)
            | Self::Samples(Changes | First | Resets | TimeOfFirst) => WindowUse::Details,
            Self::Trend(_) | Self::Samples(_) => WindowUse::EachSample,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Function {
    Math(fn(f64) -> f64),
    /// A part of the date, in UTC, that a value stands for.
    Date(fn(jiff::civil::DateTime) -> i16),
    Window(WindowFunction),
    Absent,
    AbsentOverTime,
    Clamp,
    ClampMax,
    ClampMin,
    HistogramFraction,
    HistogramQuantile,
    LabelJoin,
    LabelReplace,
    Pi,
    Round,
    Scalar,
    Sort {
        is_descending: bool,
    },
    Time,
    Timestamp,
    SortByLabel {
        is_descending: bool,
    },
    Vector,
}

const fn summary(function: SummaryFunction) -> Function {
    Function::Window(WindowFunction::Summary(function))
}

const fn trend(function: TrendFunction) -> Function {
    Function::Window(WindowFunction::Trend(function))
}

const fn samples(function: SampleFunction) -> Function {
    Function::Window(WindowFunction::Samples(function))
}

pub(crate) const FUNCTIONS: &[(&str, Function)] = &[
    ("abs", Function::Math(f64::abs)),
    ("absent", Function::Absent),
    ("absent_over_time", Function::AbsentOverTime),
    ("acos", Function::Math(f64::acos)),
    ("acosh", Function::Math(f64::acosh)),
    ("asin", Function::Math(f64::asin)),
    ("asinh", Function::Math(f64::asinh)),
    ("atan", Function::Math(f64::atan)),
    ("atanh", Function::Math(f64::atanh)),
    ("avg_over_time", summary(SummaryFunction::Avg)),
    ("ceil", Function::Math(f64::ceil)),
    ("changes", samples(SampleFunction::Changes)),
    ("clamp", Function::Clamp),
    ("clamp_max", Function::ClampMax),
    ("clamp_min", Function::ClampMin),
    ("cos", Function::Math(f64::cos)),
    ("cosh", Function::Math(f64::cosh)),
    ("count_over_time", summary(SummaryFunction::Count)),
    ("day_of_month", Function::Date(|date| date.day().into())),
    ("day_of_week", Function::Date(|date| date.weekday().to_sunday_zero_offset().into())),
    ("day_of_year", Function::Date(|date| date.day_of_year())),
    ("days_in_month", Function::Date(|date| date.days_in_month().into())),
    ("deg", Function::Math(f64::to_degrees)),
    ("delta", trend(TrendFunction::Delta)),
    ("deriv", trend(TrendFunction::Deriv)),
    ("exp", Function::Math(f64::exp)),
    ("first_over_time", samples(SampleFunction::First)),
    ("floor", Function::Math(f64::floor)),
    ("histogram_fraction", Function::HistogramFraction),
    ("histogram_quantile", Function::HistogramQuantile),
    ("hour", Function::Date(|date| date.hour().into())),
    ("idelta", trend(TrendFunction::Idelta)),
    ("increase", trend(TrendFunction::Increase)),
    ("irate", trend(TrendFunction::Irate)),
    ("label_join", Function::LabelJoin),
    ("label_replace", Function::LabelReplace),
    ("last_over_time", samples(SampleFunction::Last)),
    ("ln", Function::Math(f64::ln)),
    ("log10", Function::Math(f64::log10)),
    ("log2", Function::Math(f64::log2)),
    ("mad_over_time", samples(SampleFunction::Mad)),
    ("max_over_time", summary(SummaryFunction::Max)),
    ("min_over_time", summary(SummaryFunction::Min)),
    ("minute", Function::Date(|date| date.minute().into())),
    ("month", Function::Date(|date| date.month().into())),
    ("pi", Function::Pi),
    ("predict_linear", trend(TrendFunction::PredictLinear)),
    ("present_over_time", summary(SummaryFunction::Present)),
    ("quantile_over_time", samples(SampleFunction::Quantile)),
    ("rad", Function::Math(f64::to_radians)),
    ("rate", trend(TrendFunction::Rate)),
    ("resets", samples(SampleFunction::Resets)),
    ("round", Function::Round),
    ("scalar", Function::Scalar),
    ("sgn", Function::Math(|value| if value == 0.0 { value } else { value.signum() })),
    ("sin", Function::Math(f64::sin)),
    ("sinh", Function::Math(f64::sinh)),
    ("sort", Function::Sort { is_descending: false }),
    ("sort_by_label", Function::SortByLabel { is_descending: false }),
    ("sort_by_label_desc", Function::SortByLabel { is_descending: true }),
    ("sort_desc", Function::Sort { is_descending: true }),
    ("sqrt", Function::Math(f64::sqrt)),
    ("stddev_over_time", samples(SampleFunction::Stddev)),
    ("stdvar_over_time", samples(SampleFunction::Stdvar)),
    ("sum_over_time", summary(SummaryFunction::Sum)),
    ("tan", Function::Math(f64::tan)),
    ("tanh", Function::Math(f64::tanh)),
    ("time", Function::Time),
    ("timestamp", Function::Timestamp),
    ("ts_of_first_over_time", samples(SampleFunction::TimeOfFirst)),
    ("ts_of_last_over_time", samples(SampleFunction::TimeOfLast)),
    ("ts_of_max_over_time", samples(SampleFunction::TimeOfMax)),
    ("ts_of_min_over_time", samples(SampleFunction::TimeOfMin)),
    ("vector", Function::Vector),
    ("year", Function::Date(|date| date.year())),
];

/// The types of the arguments that a function or an aggregation takes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Signature {
    pub(crate) required: &'static [ValueType],
    /// The type of further arguments, and how many there may be.
    pub(crate) optional: Option<(ValueType, usize)>,
}

impl Function {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        FUNCTIONS.iter().find(|(known, _)| *known == name).map(|(_, function)| *function)
    }

    pub(crate) fn result_type(self) -> ValueType {
        match self {
            Self::Pi | Self::Scalar | Self::Time => ValueType::Scalar,
            _ => ValueType::InstantVector,
        }
    }

    pub(crate) fn signature(self) -> Signature {
        use ValueType::{InstantVector, RangeVector, Scalar, String};
        let (required, optional): (&[ValueType], _) = match self {
            Self::Pi | Self::Time => (&[], None),
            Self::Date(_) => (&[], Some((InstantVector, 1))),
            Self::Vector => (&[Scalar], None),
            Self::Math(_) | Self::Absent | Self::Scalar | Self::Sort { .. } | Self::Timestamp => {
                (&[InstantVector], None)
            }
            Self::Round => (&[InstantVector], Some((Scalar, 1))),
            Self::ClampMax | Self::ClampMin => (&[InstantVector, Scalar], None),
            Self::Clamp => (&[InstantVector, Scalar, Scalar], None),
            Self::HistogramFraction => (&[Scalar, Scalar, InstantVector], None),
            Self::HistogramQuantile => (&[Scalar, InstantVector], None),
            Self::SortByLabel { .. } => (&[InstantVector], Some((String, usize::MAX))),
            Self::LabelJoin => (&[InstantVector, String, String], Some((String, usize::MAX))),
            Self::LabelReplace => (&[InstantVector, String, String, String, String], None),
            Self::Window(WindowFunction::Samples(SampleFunction::Quantile)) => (&[Scalar, RangeVector], None),
            Self::Window(WindowFunction::Trend(TrendFunction::PredictLinear)) => {
                (&[RangeVector, Scalar], None)
            }
            Self::Window(_) | Self::AbsentOverTime => (&[RangeVector], None),
        };
        Signature { required, optional }
    }
}
