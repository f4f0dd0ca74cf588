//! Decides which aggregations run while their series are read, and which queries can be answered in pages.
//!
//! In `sum by (mode) (rate(x[5m]) * 100)`, each series' row depends on no other series. So the operand is evaluated for one batch at a
//! time and added to the sums, and the query's memory follows its groups, not its series.

use crate::expression::{Aggregation, Expression, ExpressionKind, Selector};
use crate::functions::{Function, ValueType};
use crate::running_aggregate::is_running;
use service_series::{MatchOp, NAME_LABEL};

/// The only selector of an aggregation that is streamed.
pub(crate) fn streamed_selector(aggregation: &Aggregation) -> Option<&Selector> {
    per_series_selector(aggregation.arguments.last().filter(|_| is_running(aggregation.operator))?)
}

/// The only selector of an operand that gives the same series, in the same order, if it is evaluated batch by batch.
pub(crate) fn per_series_selector(operand: &Expression) -> Option<&Selector> {
    let selector = only_selector(operand)?;
    // Series of several metrics may get the same labels when their names are dropped, which is an error, in any two batches.
    let has_one_name =
        selector.matchers.iter().any(|it| it.name() == NAME_LABEL && it.op() == MatchOp::Equal);
    (has_one_name || matches!(operand.kind, ExpressionKind::Selector(_))).then_some(selector)
}

/// The selector of a vector that treats each of that selector's series by itself, and changes no label but the name.
fn only_selector(vector: &Expression) -> Option<&Selector> {
    match &vector.kind {
        ExpressionKind::Selector(selector) => return Some(selector),
        ExpressionKind::Subquery(_) | ExpressionKind::Negation(_) | ExpressionKind::Chain(..) => {}
        ExpressionKind::Call(
            Function::Window(_)
            | Function::Math(_)
            | Function::Date(_)
            | Function::Clamp
            | Function::ClampMax
            | Function::ClampMin
            | Function::Round
            | Function::Timestamp,
            _,
        ) => {}
        _ => return None,
    }
    let mut operands = vector.kind.children().into_iter().filter(|child| !is_constant_scalar(child));
    only_selector(operands.next().filter(|_| operands.next().is_none())?)
}

/// Whether it is a scalar that reads no series.
fn is_constant_scalar(expression: &Expression) -> bool {
    expression.value_type == ValueType::Scalar
        && expression.kind.children().into_iter().all(is_constant_scalar)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parser::parse;

    #[test]
    fn only_rows_that_depend_on_no_other_series_are_streamed() {
        for (text, expected) in [
            ("sum by (mode) (rate(x[5m]))", true),
            ("count({job='a'})", true),
            ("avg(1 - clamp(x, 0, time() * 2) > bool 0.5)", true),
            ("max(quantile_over_time(0.9, abs(x)[1h:1m]))", true),
            ("sum(rate({job='a'}[5m]))", false),
            ("topk(3, x)", false),
            ("sum(x / x)", false),
            ("sum(x * scalar(y))", false),
            ("sum(vector(scalar(x)))", false),
            ("sum(absent(x))", false),
            ("sum(hour())", false),
            ("sum(max(x))", false),
            ("sum(label_replace(x, 'a', 'b', 'c', 'd'))", false),
            ("sum(histogram_quantile(0.9, x))", false),
        ] {
            let ExpressionKind::Aggregation(aggregation) = parse(text, None).unwrap().expression.kind else {
                panic!()
            };
            assert_eq!(streamed_selector(&aggregation).is_some(), expected, "{text}");
        }
    }
}
