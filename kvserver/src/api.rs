//! The HTTP API: one file a resource, each with its routes, its types and its handlers.
//!
//! A handler takes an [`Asked`](crate::http::exchange::Asked) and gives back an answer or a problem. What is no resource's
//! own is in `http`: connections, limits, who may ask, how bodies and conditions are read. A new route stands in its
//! resource's file alone; a new resource is a file, and a line in each of the two lists here.
//!
//! What stands in a key's place is taken from the request's target as it came, because keys are any bytes and must not
//! be decoded or normalised on the way.

mod backup;
mod batch;
mod calls;
mod cluster;
mod controller;
mod cursor;
mod groups;
mod headers;
mod health;
mod keys;
mod last_change;
mod leadership;
mod leases;
mod listing;
mod map;
mod metrics;
mod moves;
mod nodes;
mod openapi;
mod placement;
mod refusals;
mod sending;
mod sequences;
mod shards;
mod spaces;
mod status;
mod tokens;
mod transactions;
mod upgrade;
mod watch;

use crate::http::route::Routes;

/// All that is served; metrics keep this order.
pub(crate) const ROUTES: Routes = &[
    keys::ROUTES,
    listing::ROUTES,
    batch::ROUTES,
    transactions::ROUTES,
    leases::ROUTES,
    sequences::ROUTES,
    watch::ROUTES,
    last_change::ROUTES,
    spaces::ROUTES,
    cluster::ROUTES,
    map::ROUTES,
    groups::ROUTES,
    leadership::ROUTES,
    shards::ROUTES,
    moves::ROUTES,
    nodes::ROUTES,
    upgrade::ROUTES,
    placement::ROUTES,
    backup::ROUTES,
    tokens::ROUTES,
    status::ROUTES,
    health::ROUTES,
    metrics::ROUTES,
    openapi::ROUTES,
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::route;

    /// A route's own path leads to it, and near misses lead nowhere.
    #[test]
    fn paths_are_exact() {
        let found = |path| route::find(ROUTES, path).map(|(_, route)| route.path);
        for (_, route) in route::all(ROUTES) {
            assert_eq!(found(route.path), Some(route.path));
        }
        for path in [
            "/",
            "*",
            "",
            "/v1",
            "/v1/kvx",
            "//v1/kv/a",
            "/V1/kv/a",
            "/healthz/",
            "/v1/batch/",
            "/v1/cluster/groups/",
            "/v1/cluster/nodes/1/drain/",
            "/v1/spaces/",
            "/v1/spaces//kv/a",
            "/v1/spaces/s/kvx",
            "unknown",
        ] {
            assert_eq!(found(path), None, "{path}");
        }
        for path in ["/v1/kv/", "/v1/kv//../x", "/v1/kv/%ff%00", "/v1/kv/a/"] {
            assert_eq!(found(path), Some("/v1/kv/{key}"), "{path}");
        }
        for path in ["/v1/spaces/s/kv/", "/v1/spaces/s/kv//../x", "/v1/spaces/kv/kv/%2f"] {
            assert_eq!(found(path), Some("/v1/spaces/{space}/kv/{key}"), "{path}");
        }
    }
}
