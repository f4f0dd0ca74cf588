//! Each order ends, and workers execute it once for each attempt that the cluster granted.

use super::Verdict;

/// An order that the cluster accepted, perhaps after repeated submissions.
#[derive(Clone, Debug)]
pub(crate) struct Order {
    pub(crate) name: String,
    pub(crate) attempts_max: u64,
    /// `None` if the order did not end.
    pub(crate) end: Option<OrderEnd>,
}

/// The final state of an order.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderEnd {
    pub(crate) is_done: bool,
    /// More than one if the cluster lost a worker.
    pub(crate) attempts: u64,
}

/// Checks orders against the workers' own record, which names an order each time a worker began it.
pub(crate) fn check(orders: &[Order], executions: &[String]) -> Verdict {
    let (mut verdict, mut once) = (Verdict::default(), 0);
    for Order { name, attempts_max, end } in orders {
        let executed = executions.iter().filter(|execution| *execution == name).count() as u64;
        match *end {
            None => verdict.violations.push(format!("{name} never ended")),
            Some(OrderEnd { attempts, .. }) if executed > attempts || attempts > *attempts_max => {
                verdict.violations.push(format!(
                    "{name} ran too often: {executed} times in {attempts} of {attempts_max} attempts"
                ));
            }
            Some(OrderEnd { is_done: true, .. }) if executed == 0 => {
                verdict.violations.push(format!("{name} is done and never ran"));
            }
            Some(OrderEnd { is_done: false, attempts }) if attempts < *attempts_max => {
                verdict
                    .violations
                    .push(format!("{name} failed after only {attempts} of {attempts_max} attempts"));
            }
            Some(OrderEnd { is_done, .. }) => once += usize::from(is_done && executed == 1),
        }
    }
    verdict.with_count("orders that ran once", once, 2)
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::*;
    use super::*;

    fn check_order(end: Option<(bool, u64)>, executed: usize) -> Verdict {
        let end = end.map(|(is_done, attempts)| OrderEnd { is_done, attempts });
        check(&[Order { name: "a".into(), attempts_max: 2, end }], &vec!["a".to_owned(); executed])
    }

    /// An order may run again only in a new attempt, and must end.
    #[test]
    fn repeated_and_lost_orders_are_rejected() {
        assert_accepts(&check_order(Some((true, 1)), 1));
        assert_accepts(&check_order(Some((true, 2)), 2));
        assert_accepts(&check_order(Some((false, 2)), 0));
        assert_rejects(&check_order(Some((true, 1)), 2), "too often");
        assert_rejects(&check_order(Some((true, 3)), 3), "too often");
        assert_rejects(&check_order(Some((true, 1)), 0), "never ran");
        assert_rejects(&check_order(Some((false, 1)), 1), "failed after only");
        assert_rejects(&check_order(None, 1), "never ended");
    }
}
