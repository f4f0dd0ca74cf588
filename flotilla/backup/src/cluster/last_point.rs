//! The last restore point that a cluster knows of.

use super::connector::Context;
use crate::error::Result;
use crate::store::point_name::PointName;
use common::terminal_escape::escape_line;
use shardctrler::BackupScheduleKind;

/// The last point's name and its printable address, if it was taken after `after_ms`.
pub(crate) async fn fetch_later_point(
    context: &Context,
    after_ms: u64,
) -> Result<Option<(PointName, String)>> {
    let status = context.fetch_status(BackupScheduleKind::RestorePoints).await?;
    let location = status.last_good().unwrap_or_default();
    let point = location.rsplit('/').next().and_then(PointName::parse);
    Ok(point.filter(|point| point.key.taken_ms() > after_ms).map(|point| (point, escape_line(location))))
}
