//! How many of the entries ever added to a stream a consumer group has left behind. The rest is its lag.
//!
//! A stream remembers only its highest deleted id. So, as in Redis, the count is unknown while `XDEL` has left a gap ahead of the group.

use crate::error::CommandError;
use crate::streams::{ENTRIES, StreamId};
use crate::view::{CollectionHandle, TxnView};

/// The entries that a group at `last`, with the stored counter `read`, has received or lost to trimming.
pub(crate) fn count_passed_entries(
    view: &mut TxnView<'_>,
    stream: &CollectionHandle,
    last: StreamId,
    read: Option<u64>,
) -> Result<Option<u64>, CommandError> {
    let removed = stream.entries_added().saturating_sub(stream.meta.count);
    match read {
        _ if stream.meta.count == 0 => Ok(Some(removed)),
        Some(read) if stream.max_deleted_id() <= last => Ok(Some(read.max(removed))),
        _ if last == stream.last_id() => Ok(Some(stream.entries_added())),
        _ => {
            let first = first_entry_id(view, stream)?;
            Ok((stream.max_deleted_id() < first && last <= first).then(|| removed + u64::from(last == first)))
        }
    }
}

/// `0-0` for an empty stream.
pub(crate) fn first_entry_id(
    view: &mut TxnView<'_>,
    stream: &CollectionHandle,
) -> Result<StreamId, CommandError> {
    let first = view.first_items(stream, ENTRIES, &[], 1)?;
    Ok(first.first().map_or_else(StreamId::default, |(place, _)| StreamId::from_key(place)))
}
