//! `/v1/status`: this node and its replicas.

use crate::http::exchange::Asked;
use crate::http::front::Response;
use crate::http::json;
use crate::http::route::{GET_AND_HEAD, Route, unlimited};
use crate::service::NodeStatus;
use http_routes::Permission::Cluster;
use http_routes::{Problem, RouteDoc};
use proto::Right;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(GET_AND_HEAD, "/v1/status", Cluster(Right::Read), unlimited(status)).doc(
            RouteDoc::new("status", "This node and its replicas").json::<NodeStatus>(200, "At a glance."),
        ),
    ]
}

async fn status(asked: Asked<'_>) -> Result<Response, Problem> {
    asked.query()?;
    Ok(json::answer(&asked.front.reader.read(|node| node.status()).await))
}
