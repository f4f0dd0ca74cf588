//! `/v1/cluster`: nodes, groups and shards, as far as this node knows.

use crate::http::exchange::Asked;
use crate::http::front::Response;
use crate::http::json;
use crate::http::route::{GET_AND_HEAD, Route, unlimited};
use crate::service::ClusterView;
use http_routes::Permission::Anything;
use http_routes::{Problem, RouteDoc};
use proto::Right;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::new(GET_AND_HEAD, "/v1/cluster", Anything(Right::Read), unlimited(cluster)).doc(
            RouteDoc::new("cluster", "Nodes, groups and shards")
                .json::<ClusterView>(200, "As far as this node knows."),
        ),
    ]
}

async fn cluster(asked: Asked<'_>) -> Result<Response, Problem> {
    asked.query()?;
    Ok(json::answer(&asked.front.reader.read(|node| node.cluster()).await))
}
