//! Histories of lists that are known to be right or wrong, and ones made up of which it is known how they came about.

use checker::lists::{Anomaly, End, Transaction, Why, check};
use proptest::prelude::*;
use std::collections::BTreeMap;

/// A transaction from `began` to `ended`: lists with what was read, and what was added.
fn transaction(began: u64, ended: u64, reads: &[(&str, &[u64])], adds: &[(&str, u64)]) -> Transaction {
    Transaction {
        began,
        end: End::Committed(ended),
        reads: reads.iter().map(|(list, values)| ((*list).to_owned(), values.to_vec())).collect(),
        adds: adds.iter().map(|(list, value)| ((*list).to_owned(), *value)).collect(),
    }
}

fn reasons(history: &[Transaction]) -> Vec<Why> {
    match check(history) {
        Err(Anomaly::Circle(steps)) => steps.into_iter().map(|step| step.why).collect(),
        other => panic!("{other:?}"),
    }
}

/// One after the other, and at the same time with what either order explains.
#[test]
fn right_histories_pass() {
    let one_by_one = [
        transaction(1, 2, &[("a", &[])], &[("a", 1)]),
        transaction(3, 4, &[("a", &[1]), ("b", &[])], &[("a", 2), ("b", 1)]),
        transaction(5, 6, &[("a", &[1, 2]), ("b", &[1])], &[]),
    ];
    assert_eq!(check(&one_by_one), Ok(()));
    let at_once = [
        transaction(1, 9, &[("a", &[])], &[("a", 1)]),
        transaction(2, 8, &[("a", &[]), ("b", &[])], &[]),
        transaction(3, 7, &[("a", &[1]), ("b", &[])], &[("b", 1)]),
    ];
    assert_eq!(check(&at_once), Ok(()));
    assert_eq!(check(&[]), Ok(()));
}

/// Of two that read the same and both add, one's work is lost.
#[test]
fn lost_updates_are_found() {
    let history = [
        transaction(1, 5, &[("a", &[])], &[("a", 1)]),
        transaction(2, 6, &[("a", &[])], &[("a", 2)]),
        transaction(7, 8, &[("a", &[2])], &[]),
    ];
    assert!(reasons(&history).contains(&Why::Without("a".into())));
}

/// Each reads what the other writes, and neither sees it: snapshots alone allow that.
#[test]
fn write_skew_is_found() {
    let history = [
        transaction(1, 5, &[("a", &[]), ("b", &[])], &[("a", 1)]),
        transaction(2, 6, &[("a", &[]), ("b", &[])], &[("b", 1)]),
        transaction(7, 8, &[("a", &[1]), ("b", &[1])], &[]),
    ];
    assert_eq!(reasons(&history), [Why::Without("b".into()), Why::Without("a".into())]);
}

/// Two readers see two writers in different orders.
#[test]
fn long_forks_are_found() {
    let history = [
        transaction(1, 10, &[], &[("a", 1)]),
        transaction(2, 11, &[], &[("b", 1)]),
        transaction(3, 12, &[("a", &[1]), ("b", &[])], &[]),
        transaction(4, 13, &[("a", &[]), ("b", &[1])], &[]),
    ];
    assert_eq!(reasons(&history).len(), 4);
}

/// Half of a transaction is seen.
#[test]
fn halves_are_found() {
    let history =
        [transaction(1, 4, &[], &[("a", 1), ("b", 1)]), transaction(2, 5, &[("a", &[1]), ("b", &[])], &[])];
    assert!(check(&history).is_err());
}

/// What was over is not seen by what began later.
#[test]
fn stale_reads_are_found() {
    let history = [
        transaction(1, 2, &[], &[("a", 1)]),
        transaction(3, 4, &[("a", &[])], &[]),
        transaction(5, 6, &[("a", &[1])], &[]),
    ];
    assert_eq!(reasons(&history), [Why::Time, Why::Without("a".into())]);
    // Even if no transaction ever reads it.
    assert_eq!(reasons(&history[..2]), [Why::Time, Why::Without("a".into())]);
}

/// A transaction that failed, or never was, leaves nothing; one of unknown outcome may come late.
#[test]
fn values_have_writers() {
    let read = transaction(3, 4, &[("a", &[1])], &[]);
    let nowhere = Err(Anomaly::FromNowhere { list: "a".into(), value: 1 });
    assert_eq!(check(std::slice::from_ref(&read)), nowhere);
    let written = |end| Transaction { end, ..transaction(1, 2, &[], &[("a", 1)]) };
    assert_eq!(check(&[written(End::Failed), read.clone()]), nowhere);
    let before = transaction(5, 6, &[("a", &[])], &[]);
    assert_eq!(check(&[written(End::Unknown), read.clone()]), Ok(()));
    assert_eq!(check(&[written(End::Unknown), before.clone()]), Ok(()));
    assert!(check(&[written(End::Unknown), read, before]).is_err());
}

/// Values that change places, or come twice, belong to no list that only grows.
#[test]
fn torn_lists_are_found() {
    let adds = [transaction(1, 10, &[], &[("a", 1)]), transaction(2, 11, &[], &[("a", 2)])];
    for seen in [[&[1, 2][..], &[2]], [&[1, 2, 1], &[]]] {
        let reads =
            seen.map(|seen| transaction(3 + seen.len() as u64, 12 + seen.len() as u64, &[("a", seen)], &[]));
        let history = [adds.to_vec(), reads.to_vec()].concat();
        assert!(matches!(check(&history), Err(Anomaly::Torn { .. })), "{seen:?}");
    }
}

const LISTS: [&str; 3] = ["a", "b", "c"];

/// What one of the made-up transactions is to do: the lists that it reads and adds to, how long before its moment it begins
/// and after it ends, and for how many moments what it sees is old.
#[derive(Clone, Debug)]
struct Draw {
    reads: u8,
    adds: u8,
    around: (u64, u64),
    old: usize,
}

/// Carries transactions out one after the other, each of which sees the lists as they were `old` transactions ago.
fn carried_out(draws: &[Draw]) -> Vec<Transaction> {
    let mut states = vec![BTreeMap::<String, Vec<u64>>::new()];
    let mut history = Vec::new();
    for (number, draw) in draws.iter().enumerate() {
        let seen = &states[states.len() - 1 - draw.old.min(states.len() - 1)];
        let chosen = |bits: u8| LISTS.into_iter().enumerate().filter(move |(at, _)| bits >> at & 1 == 1);
        let read = chosen(draw.reads | draw.adds);
        let reads =
            read.map(|(_, list)| (list.to_owned(), seen.get(list).cloned().unwrap_or_default())).collect();
        let adds: BTreeMap<String, u64> =
            chosen(draw.adds).map(|(_, list)| (list.to_owned(), number as u64)).collect();
        let mut next = states[states.len() - 1].clone();
        adds.iter().for_each(|(list, value)| next.entry(list.clone()).or_default().push(*value));
        states.push(next);
        // Moments are far apart, and no two beginnings or ends the same.
        let at = 1_000_000 * (number as u64 + 10);
        let (before, after) = draw.around;
        let (began, ended) = (at - 1_000 * before - number as u64, at + 1_000 * after + number as u64 + 1);
        history.push(Transaction { began, end: End::Committed(ended), reads, adds });
    }
    history
}

fn draws(old: impl Strategy<Value = usize>) -> impl Strategy<Value = Vec<Draw>> {
    let draw = (0..8_u8, 0..8_u8, (0..5_000_u64, 0..5_000_u64), old);
    let draw = draw.prop_map(|(reads, adds, around, old)| Draw { reads, adds, around, old });
    prop::collection::vec(draw, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, failure_persistence: None, ..ProptestConfig::default() })]

    /// Whatever was carried out one after the other passes, however long its beginnings and ends are drawn out.
    #[test]
    fn what_had_an_order_passes(draws in draws(Just(0))) {
        prop_assert_eq!(check(&carried_out(&draws)), Ok(()));
    }

    /// A writer that has not seen the last change of a list to which it adds is found, whatever else happened.
    #[test]
    fn old_sight_is_found(draws in draws(0..3_usize)) {
        let history = carried_out(&draws);
        let mut lists = BTreeMap::<String, Vec<u64>>::new();
        let mut is_old = false;
        for transaction in &history {
            for (list, value) in &transaction.adds {
                let now = lists.entry(list.clone()).or_default();
                is_old |= transaction.reads[list] != *now;
                now.push(*value);
            }
        }
        // One that reads all of them, so that their orders are known.
        let reads = LISTS.map(|list| (list.to_owned(), lists.get(list).cloned().unwrap_or_default())).into();
        let last = Transaction { began: u64::MAX - 1, end: End::Committed(u64::MAX), reads, adds: BTreeMap::new() };
        let found = check(&[history, vec![last]].concat());
        prop_assert!(!is_old || found.is_err());
    }
}
