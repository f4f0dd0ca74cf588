//! HyperLogLog commands.

mod sketch;

pub(crate) use sketch::{HyperLogLog, has_stale_count};

use crate::error::{CommandError, CommandResult, collect_all};
use crate::reply::Reply;
use crate::view::TxnView;
use bytes::Bytes;
use common::btree::CollectBTree;
use sketch::with_cached_count;

/// Each key costs a pass over all registers, however short its string is.
const MERGED_KEYS_MAX: usize = 10_000;

pub(crate) fn pfadd(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let (mut sketch, expires_at_ms, mut has_changed) = match view.read_string(&arguments[0])? {
        Some((string, expires_at_ms)) => (HyperLogLog::decode(&string)?, expires_at_ms, false),
        None => (HyperLogLog::default(), 0, true),
    };
    for element in &arguments[1..] {
        has_changed |= sketch.add(element);
    }
    if has_changed {
        view.put_string(&arguments[0], sketch.encode(), expires_at_ms)?;
    }
    Ok(Reply::Integer(has_changed.into()))
}

pub(crate) fn pfcount(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    Ok(Reply::Integer(read_union(view, arguments)?.count()))
}

/// Makes the count in a key's value valid. The engine runs it after a `PFCOUNT` that had to compute the count.
pub(crate) fn cache_count(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    if let Some((string, expires_at_ms)) = view.read_string(&arguments[0])?
        && has_stale_count(&string)
    {
        view.put_string(&arguments[0], with_cached_count(&string)?, expires_at_ms)?;
    }
    Ok(Reply::OK)
}

pub(crate) fn pfmerge(view: &mut TxnView<'_>, arguments: &[Bytes]) -> CommandResult {
    let union = read_union(view, arguments)?;
    let expires_at_ms = view.read_head(&arguments[0])?.map_or(0, |head| head.expires_at_ms);
    view.put_string(&arguments[0], union.encode(), expires_at_ms)?;
    Ok(Reply::OK)
}

/// The union has the header of the first key.
fn read_union(view: &mut TxnView<'_>, keys: &[Bytes]) -> Result<HyperLogLog, CommandError> {
    if keys.len() > MERGED_KEYS_MAX {
        return Err(CommandError::LimitExceeded(
            format!("ERR at most {MERGED_KEYS_MAX} keys can be merged").into(),
        ));
    }
    let first = view.read_string(&keys[0]);
    let others = collect_all(keys[1..].iter().collect_set().into_iter().map(|key| view.read_string(key)));
    let mut union = first?.map(|(string, _)| HyperLogLog::decode(&string)).transpose()?.unwrap_or_default();
    for (string, _) in others?.into_iter().flatten() {
        union.merge(&HyperLogLog::decode(&string)?);
    }
    Ok(union)
}
