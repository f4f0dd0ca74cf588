//! Finds the writes of one key that can be left out of a history without making up a failure.
//!
//! A write decides what reads see until the next put or delete. If no read can fall into that span, then an order that explains the
//! history also explains it without the write. A version counts every write, so this holds only where no answer depends on one.

use crate::{Answer, Call, End, Event, History, Operation};

/// The history in which only the answers of reads depend on earlier writes. It is linearizable if `history` is.
pub(crate) fn without_versions(history: &History) -> History {
    let mut plain = History::new();
    for mut entry in history.entries().iter().cloned() {
        match &mut entry.event {
            Event::Invoke(Operation::CompareAndSet { key, value, .. }) => {
                entry.event = Event::Invoke(Operation::put(key, value))
            }
            Event::Ok(Answer::Mismatch { .. }) => entry.event = Event::Fail,
            Event::Ok(Answer::Value { version, .. } | Answer::Written { version }) => *version = None,
            Event::Ok(Answer::Deleted { found }) => *found = None,
            Event::Ok(Answer::Items(items)) => items.iter_mut().for_each(|item| item.version = None),
            Event::Invoke(_) | Event::Ok(Answer::Absent) | Event::Fail | Event::Info => {}
        }
        plain.push(entry).expect("a put has the answers of a compare-and-set that matched");
    }
    plain
}

/// For each call of a history of one key and [`without_versions`], whether it is a write that no read can have seen. The last
/// write that a read's value may stem from counts as seen, because it shows that the read is stale. `None` once `is_late`.
pub(crate) fn find_unseen_writes(history: &History, is_late: impl Fn() -> bool) -> Option<Vec<bool>> {
    let calls = history.calls();
    let has_appends = calls.iter().any(|call| matches!(call.operation, Operation::Append { .. }));
    let mut is_unseen = Vec::from_iter(calls.iter().map(|call| !call.operation.is_read()));
    for (read, value) in
        calls.iter().flat_map(|call| values_read(call).into_iter().map(move |value| (call, value)))
    {
        let overwrites = calls.iter().filter(|call| {
            matches!(call.operation, Operation::Put { .. } | Operation::Delete { .. })
                && is_answered_before(call, read.invoked)
        });
        let (overwritten, mut is_last) = (overwrites.map(|call| call.invoked).max().unwrap_or(0), true);
        for (place, write) in calls.iter().enumerate().rev() {
            if is_late() {
                return None;
            }
            let may_precede = write.end != End::Failed && Some(write.invoked) < read.completed;
            if may_precede && may_lead_to(write.operation, value, has_appends) {
                is_unseen[place] &= !std::mem::take(&mut is_last) && is_answered_before(write, overwritten);
            }
        }
    }
    Some(is_unseen)
}

/// `None` stands for an absent key.
fn values_read<'h>(call: &Call<'h>) -> Vec<Option<&'h [u8]>> {
    match call.end {
        End::Answered(Answer::Value { value, .. }) => vec![Some(value)],
        End::Answered(Answer::Absent) => vec![None],
        End::Answered(Answer::Items(items)) => items.iter().map(|item| Some(&item.value[..])).collect(),
        _ => Vec::new(),
    }
}

fn is_answered_before(call: &Call<'_>, event: usize) -> bool {
    matches!(call.end, End::Answered(_)) && call.completed.is_some_and(|completed| completed < event)
}

/// Whether the key can hold `read` after `write`, with only appends in between.
fn may_lead_to(write: &Operation, read: Option<&[u8]>, has_appends: bool) -> bool {
    match (write, read) {
        (Operation::Delete { .. }, read) => read.is_none() || has_appends,
        (Operation::Put { value, .. }, Some(read)) => {
            read == value || (has_appends && read.starts_with(value))
        }
        (Operation::Append { value, .. }, Some(read)) => {
            value.is_empty() || read.windows(value.len()).any(|part| part == value)
        }
        _ => false,
    }
}
