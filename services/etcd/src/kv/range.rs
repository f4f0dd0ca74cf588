//! A range request's filters, order and limit.

use crate::messages::{KeyValue, RangeRequest, RangeResponse, if_positive, key_range};
use crate::status::Status;
use client::tree::{Position, RangeOptions, Tree};
use std::cmp::Ordering;

const DESCEND: i32 = 2;
const BY_KEY: i32 = 0;
const BY_VALUE: i32 = 4;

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

/// Answers a checked request without a header, and returns the tree's revision. `at` replaces the request's revision.
pub(super) async fn read(
    tree: &Tree,
    request: &RangeRequest,
    at: Option<Position>,
) -> Result<(RangeResponse, u64), Status> {
    let options = RangeOptions::default()
        .count_all()
        .with_values(!request.keys_only || request.sort_target == BY_VALUE);
    let options = match (at, if_positive(request.revision)) {
        (Some(at), _) => options.at_position(at),
        (None, Some(revision)) => options.at_revision(revision),
        (None, None) => options,
    };
    let filters = [
        request.min_mod_revision,
        request.max_mod_revision,
        request.min_create_revision,
        request.max_create_revision,
    ];
    let needs_all = request.sort_target != BY_KEY || request.sort_order == DESCEND || filters != [0; 4];
    let limit = if_positive(request.limit).unwrap_or(u64::MAX);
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
    let more = !request.count_only && matching > limit;
    Ok((RangeResponse { header: None, kvs, more, count: read.count.cast_signed() }, read.state.revision))
}

fn filter_and_sort(kvs: &mut Vec<KeyValue>, request: &RangeRequest) {
    let is_within = |revision, min, max| revision >= min && (max == 0 || revision <= max);
    kvs.retain(|kv| {
        is_within(kv.mod_revision, request.min_mod_revision, request.max_mod_revision)
            && is_within(kv.create_revision, request.min_create_revision, request.max_create_revision)
    });
    let order = ORDERS[request.sort_target as usize];
    kvs.sort_by(
        |one, other| if request.sort_order == DESCEND { order(other, one) } else { order(one, other) },
    );
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value.clear());
    }
}
