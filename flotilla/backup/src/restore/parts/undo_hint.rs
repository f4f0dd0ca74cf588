//! Tells the operator whether the restore itself can be undone, before it changes anything.

use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT};
use crate::cluster::connector::{AdminCall, Context};
use crate::error::Error;
use crate::store::point_name::PointName;
use common::terminal_escape::escape_line;
use kvserver::service::RestorePointStatusJson;

const NO_POINT_NOTE: &str =
    "No later restore point has the data that this replaces, so only a backup of it can undo this restore.\n";

/// Names the last point, if it is later than the backup of `restored_ms`. None is recorded during a restore, so a resumed run finds the same.
pub(super) async fn describe_undo(context: &Context, restored_ms: u64) -> Result<String, Error> {
    let status: Option<RestorePointStatusJson> = AdminClient::new(context, DEFAULT_TIMEOUT)
        .fetch_if_served(AdminCall::get(RestorePointStatusJson::PATH))
        .await?;
    let location = status.and_then(|status| status.last_point).unwrap_or_default();
    let point = location.rsplit('/').next().and_then(PointName::parse);
    Ok(match point.filter(|point| point.key.taken_ms() > restored_ms) {
        Some(point) => format!(
            "To undo this restore, select the same destination with --replace from this point, while retention keeps it. It lacks \
             what was written after {}.\n  {}\n",
            point.key.format_time(),
            escape_line(&location)
        ),
        None => NO_POINT_NOTE.to_owned(),
    })
}
