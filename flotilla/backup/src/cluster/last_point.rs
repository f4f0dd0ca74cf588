//! The last restore point that a cluster knows of.

use super::admin::{AdminClient, DEFAULT_TIMEOUT};
use super::connector::{AdminCall, Context};
use crate::error::Error;
use crate::store::point_name::PointName;
use common::terminal_escape::escape_line;
use kvserver::service::RestorePointStatusJson;

/// The last point's name and its printable address, if it was taken after `after_ms`.
pub(crate) async fn fetch_later_point(
    context: &Context,
    after_ms: u64,
) -> Result<Option<(PointName, String)>, Error> {
    let status: Option<RestorePointStatusJson> = AdminClient::new(context, DEFAULT_TIMEOUT)
        .fetch_if_served(AdminCall::get(RestorePointStatusJson::PATH))
        .await?;
    let location = status.and_then(|status| status.last_point).unwrap_or_default();
    let point = location.rsplit('/').next().and_then(PointName::parse);
    Ok(point.filter(|point| point.key.taken_ms() > after_ms).map(|point| (point, escape_line(&location))))
}
