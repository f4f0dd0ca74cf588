//! The commands over all keys, as scripts call them.
//!
//! They combine a listing from the store with the keys that the transaction has read or changed, so a script sees its own writes.
//! The commit does not depend on the listing: it may lack a key that another node creates meanwhile.

use crate::keys::{DATABASES, kind_of};
use crate::place::{ORDER_BITS, from_order, key_at, order_of};
use crate::reply::Reply;
use crate::request::is;
use crate::scan::{Scan, check_pattern};
use crate::script_context::{KeyListing, ScriptQuery};
use crate::stop::{Done, Stop, syntax};
use crate::view::View;
use bytes::Bytes;
use service_bus::matches;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The fewest keys that are listed at once. A listing that is too short is read again at twice its length.
const LISTED_KEYS_MIN: usize = 256;

/// Greater than the store key of every head.
const END: &[u8] = b"g";

/// The keys in a range of hashes.
struct KeyPage {
    /// Each with its type.
    keys: Vec<(Vec<u8>, &'static str)>,
    /// Where the next page starts.
    next: Option<u64>,
}

pub(crate) fn keys(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    check_pattern(&arguments[0])?;
    let all = page(view, 0, usize::MAX)?.keys;
    Ok(Reply::bulks(matching(view, all, |key, _| matches(&arguments[0], key))?))
}

pub(crate) fn scan(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let scan = Scan::read(arguments, &[])?;
    if scan.cursor >> ORDER_BITS != 0 {
        return Ok(Scan::told(0, Vec::new()));
    }
    let KeyPage { keys, next } = page(view, scan.cursor, scan.count)?;
    let is_wanted =
        |key: &[u8], kind: &str| scan.kind.as_ref().is_none_or(|it| is(it, kind)) && scan.is_wanted(key);
    let found = matching(view, keys, is_wanted)?;
    Ok(Scan::told(next.unwrap_or(0), found.into_iter().map(Reply::Bulk).collect()))
}

pub(crate) fn dbsize(view: &mut View<'_>, _: &[Bytes]) -> Done {
    Ok(Reply::count(page(view, 0, usize::MAX)?.keys.len()))
}

/// The first key from a random hash on.
pub(crate) fn randomkey(view: &mut View<'_>, _: &[Bytes]) -> Done {
    let drawn = u64::from(view.luck >> (32 - ORDER_BITS));
    for start in [drawn, 0] {
        let mut from = Some(start);
        while let Some(order) = from {
            let KeyPage { keys, next } = page(view, order, 1)?;
            if let Some((key, _)) = keys.into_iter().next() {
                view.luck = view.luck.wrapping_mul(0x9e37_79b1).wrapping_add(1);
                return Ok(Reply::Bulk(key.into()));
            }
            from = next;
        }
    }
    Ok(Reply::Nothing)
}

pub(crate) fn flushdb(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    match arguments {
        [] => {}
        [mode] if is(mode, "SYNC") || is(mode, "ASYNC") => {}
        _ => return syntax(),
    }
    let all = page(view, 0, usize::MAX)?.keys;
    try_all(all, |(key, _)| view.remove(&key).map(drop))
}

pub(crate) fn flushall(view: &mut View<'_>, arguments: &[Bytes]) -> Done {
    let selected = view.db;
    let done = try_all(0..DATABASES, |db| {
        view.db = db;
        flushdb(view, arguments).map(drop)
    });
    view.db = selected;
    done
}

/// Continues after an error, so that all missing data is requested at once.
fn try_all<T>(items: impl IntoIterator<Item = T>, apply: impl FnMut(T) -> Result<(), Stop>) -> Done {
    items.into_iter().map(apply).fold(Ok(()), Result::and).map(|()| Reply::OK)
}

/// The keys that `is_wanted` accepts. A long pattern takes a millisecond for a long key, so this watches the script's time.
fn matching(
    view: &View<'_>,
    keys: Vec<(Vec<u8>, &str)>,
    is_wanted: impl Fn(&[u8], &str) -> bool,
) -> Result<Vec<Bytes>, Stop> {
    let mut found = Vec::new();
    for (key, kind) in keys {
        view.script.check_deadline()?;
        if is_wanted(&key, kind) {
            found.push(key.into());
        }
    }
    Ok(found)
}

/// Reads about `count` keys from the hash `from` on.
fn page(view: &mut View<'_>, from: u64, count: usize) -> Result<KeyPage, Stop> {
    let (listing, start) = (listing(view, from, count)?, from_order(from));
    let (mut listed, mut last_order, mut next) = (BTreeMap::new(), None, listing.next);
    for (place, kind) in listing.keys.range(start.clone()..) {
        // A cursor cannot point between keys with the same hash.
        if listed.len() >= count && order_of(place) != last_order {
            next = order_of(place);
            break;
        }
        last_order = order_of(place);
        listed.insert(place.clone(), *kind);
    }
    for place in view.touched_heads(&start, &next.map_or(END.to_vec(), from_order)) {
        let Some(key) = key_at(&place) else { continue };
        match view.head(&key)? {
            Some(head) => listed.insert(place, kind_of(&head)),
            None => listed.remove(&place),
        };
    }
    let keys = listed.into_iter().filter_map(|(place, kind)| Some((key_at(&place)?, kind)));
    Ok(KeyPage { keys: keys.collect(), next })
}

/// A listing that has `count` keys from the hash `from` on, or all of them.
fn listing(view: &mut View<'_>, from: u64, count: usize) -> Result<Arc<KeyListing>, Stop> {
    let db = view.db;
    let mut listings = view.script.inputs.listings.range((db, 0)..=(db, from));
    let query = match listings.find(|(_, listing)| listing.next.is_none_or(|next| from <= next)) {
        Some((_, listing))
            if listing.next.is_none() || listing.keys.range(from_order(from)..).nth(count - 1).is_some() =>
        {
            return Ok(listing.clone());
        }
        Some((&(_, from), listing)) => {
            ScriptQuery::Keys { db, from, count: count.saturating_add(2 * listing.keys.len()) }
        }
        None => ScriptQuery::Keys { db, from, count: count.max(LISTED_KEYS_MIN) },
    };
    view.script.queries.insert(query);
    Err(Stop::Missing)
}
