//! The commands over all keys, as scripts call them.
//!
//! They combine a listing from the store with the keys that the transaction has read or changed, so a script sees its own writes.
//! The commit does not depend on the listing: it may lack a key that another node creates meanwhile.

use crate::arguments::is_keyword;
use crate::confinement::allowed_databases;
use crate::error::{CommandError, CommandResult, collect_all, syntax_error};
use crate::key_layout::{ORDER_BITS, format_hash_prefix, is_redis_head, parse_hash_prefix};
use crate::keys::type_name;
use crate::reply::Reply;
use crate::scan::{ScanRequest, check_pattern};
use crate::script_context::{FetchedKeyListing, MissingScriptInput};
use crate::view::TxnView;
use bytes::Bytes;
use common::pattern::matches;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The fewest keys that are listed at once. A listing that is too short is read again at twice its length.
const LISTED_KEYS_MIN: usize = 256;

/// Greater than the store key of every head.
const END: &[u8] = b"g";

/// The keys in a range of hashes.
struct KeyPage {
    /// Each with its type.
    keys: Vec<(Bytes, &'static str)>,
    /// Where the next page starts.
    next: Option<u64>,
}

pub(crate) fn keys(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    check_pattern(&arguments[0])?;
    let all = read_key_page(view, 0, usize::MAX)?.keys;
    Ok(Reply::bulk_array(filter_keys(view, all, |key, _| matches(&arguments[0], key))?))
}

pub(crate) fn scan(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let scan = ScanRequest::parse_scan_arguments(arguments, &[])?;
    if scan.cursor >> ORDER_BITS != 0 {
        return Ok(ScanRequest::page_reply(0, Vec::new()));
    }
    let KeyPage { keys, next } = read_key_page(view, scan.cursor, scan.count)?;
    let is_wanted = |key: &[u8], kind: &str| {
        scan.kind.as_ref().is_none_or(|it| is_keyword(it, kind)) && scan.matches_pattern(key)
    };
    let found = filter_keys(view, keys, is_wanted)?;
    Ok(ScanRequest::page_reply(next.unwrap_or(0), found.into_iter().map(Reply::Bulk).collect()))
}

pub(crate) fn dbsize(view: &mut TxnView<'_>, _: &[Bytes]) -> CommandResult {
    Ok(Reply::integer_from_count(read_key_page(view, 0, usize::MAX)?.keys.len()))
}

/// The first key from a random hash on.
pub(crate) fn randomkey(view: &mut TxnView<'_>, _: &[Bytes]) -> CommandResult {
    let drawn = u64::from(view.random_seed >> (32 - ORDER_BITS));
    for start in [drawn, 0] {
        let mut from = Some(start);
        while let Some(order) = from {
            let KeyPage { keys, next } = read_key_page(view, order, 1)?;
            if let Some((key, _)) = keys.into_iter().next() {
                view.random_seed = view.random_seed.wrapping_mul(0x9e37_79b1).wrapping_add(1);
                return Ok(Reply::Bulk(key));
            }
            from = next;
        }
    }
    Ok(Reply::Nothing)
}

pub(crate) fn flushdb(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    match arguments {
        [] => {}
        [mode] if is_keyword(mode, "SYNC") || is_keyword(mode, "ASYNC") => {}
        _ => return syntax_error(),
    }
    let all = read_key_page(view, 0, usize::MAX)?.keys;
    collect_all(all.iter().map(|(key, _)| view.remove_key(key))).map(|_| Reply::OK)
}

pub(crate) fn flushall(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let selected = view.db;
    let done = collect_all(allowed_databases(&view.script.channels).map(|db| {
        view.db = db;
        flushdb(view, arguments)
    }));
    view.db = selected;
    done.map(|_| Reply::OK)
}

/// The keys that `is_wanted` accepts. A long pattern takes a millisecond for a long key, so this watches the script's time.
fn filter_keys(
    view: &TxnView<'_>,
    keys: Vec<(Bytes, &str)>,
    is_wanted: impl Fn(&[u8], &str) -> bool,
) -> Result<Vec<Bytes>, CommandError> {
    let mut found = Vec::new();
    for (key, kind) in keys {
        view.script.check_deadline()?;
        if is_wanted(&key, kind) {
            found.push(key);
        }
    }
    Ok(found)
}

/// Reads about `count` keys from the hash `from` on.
fn read_key_page(view: &mut TxnView<'_>, from: u64, count: usize) -> Result<KeyPage, CommandError> {
    let (listing, start) = (require_listing(view, from, count)?, format_hash_prefix(from));
    let (mut listed, mut last_order, mut next) = (BTreeMap::new(), None, listing.next);
    for (place, entry) in listing.keys.range(start.clone()..) {
        // A cursor cannot point between keys with the same hash.
        if listed.len() >= count && parse_hash_prefix(place) != last_order {
            next = parse_hash_prefix(place);
            break;
        }
        last_order = parse_hash_prefix(place);
        listed.insert(place.clone(), entry.clone());
    }
    for place in view.touched_heads(&start, &next.map_or(END.to_vec(), format_hash_prefix)) {
        if !is_redis_head(&place) {
            continue;
        }
        match view.read_key_at(&place)? {
            Some((key, head)) => listed.insert(place, (key.into(), type_name(&head))),
            None => listed.remove(&place),
        };
    }
    Ok(KeyPage { keys: listed.into_values().collect(), next })
}

/// A listing that has `count` keys from the hash `from` on, or all of them.
fn require_listing(
    view: &mut TxnView<'_>,
    from: u64,
    count: usize,
) -> Result<Arc<FetchedKeyListing>, CommandError> {
    let db = view.db;
    let mut listings = view.script.inputs.listings.range((db, 0)..=(db, from));
    let query = match listings.find(|(_, listing)| listing.next.is_none_or(|next| from <= next)) {
        Some((_, listing))
            if listing.next.is_none()
                || listing.keys.range(format_hash_prefix(from)..).nth(count - 1).is_some() =>
        {
            return Ok(listing.clone());
        }
        Some((&(_, from), listing)) => {
            MissingScriptInput::Keys { db, from, count: count.saturating_add(2 * listing.keys.len()) }
        }
        None => MissingScriptInput::Keys { db, from, count: count.max(LISTED_KEYS_MIN) },
    };
    view.script.queries.insert(query);
    Err(CommandError::MissingData)
}
