//! A range request's filters, order and limit.

use crate::messages::{KeyValue, RangeRequest, RangeResponse, if_positive, key_range};
use crate::status::Status;
use client::tree::{HistoryPosition, KeyCounters, KeyRange, RangeOptions, Tree};
use futures_util::{StreamExt, TryStreamExt, stream};
use std::cmp::Ordering;

/// The reads of one request that are in flight. Each reserves memory for a whole page.
const CONCURRENT_READS_MAX: usize = 16;

/// Up to this limit, a sorted or filtered range reads only the values that it returns.
const DEFERRED_VALUES_MAX: u64 = 128;

pub(super) const DESCEND: i32 = 2;
pub(super) const BY_KEY: i32 = 0;
pub(super) const BY_VERSION: i32 = 1;
pub(super) const BY_CREATION: i32 = 2;
pub(super) const BY_VALUE: i32 = 4;

/// By `sort_target`.
const ORDERS: [fn(&KeyValue, &KeyValue) -> Ordering; 5] = [
    |one, other| one.key.cmp(&other.key),
    |one, other| one.version.cmp(&other.version),
    |one, other| one.create_revision.cmp(&other.create_revision),
    |one, other| one.mod_revision.cmp(&other.mod_revision),
    |one, other| one.value.cmp(&other.value),
];

pub(super) fn check(request: &RangeRequest) -> Result<(), Status> {
    match (request.sort_order, request.sort_target) {
        _ if request.key.is_empty() => Err(Status::EMPTY_KEY),
        (0..=DESCEND, BY_KEY..=BY_VALUE) => Ok(()),
        _ => Err(Status::INVALID_SORT),
    }
}

/// Whether its order differs from the tree's.
pub(super) fn is_sorted(request: &RangeRequest) -> bool {
    request.sort_target != BY_KEY || request.sort_order == DESCEND
}

pub(super) fn is_filtered(request: &RangeRequest) -> bool {
    [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ] != [0; 4]
}

pub(super) fn passes_filters(request: &RangeRequest, key: KeyCounters) -> bool {
    let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    is_within(key.modified.cast_signed(), request.min_mod_revision, request.max_mod_revision)
        && is_within(key.created.cast_signed(), request.min_create_revision, request.max_create_revision)
}

/// Answers a checked request without a header, and returns the tree's revision. `at` replaces the request's revision.
pub(super) async fn read(
    tree: &Tree,
    request: &RangeRequest,
    at: Option<HistoryPosition>,
) -> Result<(RangeResponse, u64), Status> {
    let options = RangeOptions::default().count_all();
    let options = match (at, if_positive(request.revision)) {
        (Some(at), _) => options.at_position(at),
        (None, Some(revision)) => options.at_revision(revision),
        (None, None) => options,
    };
    let needs_all = is_sorted(request) || is_filtered(request);
    let limit = if_positive(request.limit).unwrap_or(u64::MAX);
    let has_values = !request.keys_only || request.sort_target == BY_VALUE;
    // Locks and queues take the first of many keys.
    let defers_values =
        needs_all && has_values && request.sort_target != BY_VALUE && limit <= DEFERRED_VALUES_MAX;
    let options = options.with_values(has_values && !defers_values);
    let options = match request.count_only {
        true => options.limit(0),
        false if needs_all => options,
        false => options.limit(limit),
    };
    let read = tree.range(key_range(&request.key, &request.range_end), options).await?;
    let (mut kvs, mut matching) = (Vec::from_iter(read.entries.into_iter().map(KeyValue::from)), read.count);
    if needs_all {
        filter_and_sort(&mut kvs, request);
        matching = kvs.len() as u64;
        kvs.truncate(limit.min(matching) as usize);
    }
    if defers_values {
        let revision = if_positive(request.revision).unwrap_or(read.state.revision);
        Box::pin(add_values(tree, &mut kvs, at.unwrap_or(HistoryPosition::end_of(revision)))).await?;
    }
    let more = !request.count_only && matching > limit;
    Ok((RangeResponse { header: None, kvs, more, count: read.count.cast_signed() }, read.state.revision))
}

/// The results in order, or the first error in that order.
pub(super) async fn read_all<T, E>(reads: Vec<impl Future<Output = Result<T, E>>>) -> Result<Vec<T>, E> {
    stream::iter(reads).buffered(CONCURRENT_READS_MAX).try_collect().await
}

async fn add_values(tree: &Tree, kvs: &mut [KeyValue], at: HistoryPosition) -> Result<(), Status> {
    let options = RangeOptions::default().at_position(at);
    let reads = read_all(kvs.iter().map(|kv| tree.range(KeyRange::Key(&kv.key), options)).collect()).await?;
    for (kv, mut read) in kvs.iter_mut().zip(reads) {
        // Only a tree that was replaced meanwhile can lack it.
        kv.value = read.entries.pop().ok_or(Status::COMPACTED)?.value;
    }
    Ok(())
}

pub(super) fn filter_and_sort(kvs: &mut Vec<KeyValue>, request: &RangeRequest) {
    kvs.retain(|kv| passes_filters(request, kv.counters()));
    let order = ORDERS[request.sort_target as usize];
    #[expect(clippy::disallowed_methods, reason = "a hot path")]
    kvs.sort_by(
        |one, other| if request.sort_order == DESCEND { order(other, one) } else { order(one, other) },
    );
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
}
