//! Tells the operator whether the restore itself can be undone, before it changes anything.
//!
//! It does not pin the point: the command may not reach that folder, and a forgotten pin would keep deleted data for ever.

use crate::cluster::connector::Context;
use crate::cluster::last_point::fetch_later_point;
use crate::error::Result;
use crate::retention::rollback::PINNED;

const NO_POINT_NOTE: &str =
    "No later restore point has the data that this replaces, so only a backup of it can undo this restore.\n";

/// Names the last point, if it is later than the backup of `restored_ms`. Only the first run may ask: a later point has a part of the restore.
pub(in crate::restore) async fn describe_undo(context: &Context, restored_ms: u64) -> Result<String> {
    Ok(fetch_later_point(context, restored_ms).await?.map_or(NO_POINT_NOTE.to_owned(), |(point, location)| {
        format!(
            "To undo this restore, select the same destination with --replace from this point. If the point \
             has nothing there, delete the destination instead. It lacks what was written after {}.\n  {location}\nRetention may remove it at any time. To keep it, create the file \
             .{point}{PINNED} beside it.\n",
            point.key.format_time()
        )
    }))
}
