//! Did a partitioned log give every consumer group each record once, at one offset, and in order?
//!
//! The checks are those of Jepsen's Kafka workload (Kingsbury, 2022), plus checks of offset gaps, committed offsets and
//! exactly-once copies. Every record has a unique value, so acknowledgements and polls together show what each partition holds.
//! The check then compares each producer's and consumer's view with that.
//!
//! The history must meet three conditions: producers are idempotent, retention removes nothing, and every group reads every
//! partition from its start to its end. Cycles between transactions (G0) are not anomalies, because Kafka lets transactions
//! interleave.

mod anomaly;
mod contents;
mod event;
mod polls;
mod sends;

pub use anomaly::{Anomaly, Scope};
pub use event::{Event, Isolation};

use contents::ObservedLog;

/// Returns every anomaly in `history`, whose events are in real-time order.
pub fn check(history: &[Event]) -> Vec<Anomaly> {
    let (contents, mut anomalies) = ObservedLog::of(history);
    anomalies.extend(sends::check(history, &contents));
    anomalies.extend(polls::check(history, &contents));
    anomalies
}
