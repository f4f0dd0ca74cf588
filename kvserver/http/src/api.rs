//! The HTTP API: one file a resource, each with its routes, its types and its handlers.
//!
//! A handler takes a [`RequestContext`](crate::http::context::RequestContext) and returns a response or a problem. What all
//! resources share is in `http`: connections, limits, permissions, bodies and conditions. A new route is one entry in its resource's
//! `routes()`; a new resource is a file, and a line in each of the two lists here.
//!
//! Keys are read from the raw request target, because they are arbitrary bytes that the router must not decode or normalise.

mod backup;
mod backup_reports;
mod backup_schedule;
mod batch;
mod cluster;
mod controller;
mod controller_rebuild;
mod counters;
mod cursor;
mod dispatch;
mod error_responses;
mod founding;
mod give_up;
mod groups;
mod headers;
mod health;
mod hot_keys;
mod identity;
mod keys;
mod last_change;
mod leader_zone;
mod leadership;
mod leases;
mod listing;
mod map;
mod metrics;
mod moves;
mod nodes;
mod openapi;
mod parameters;
mod placement;
mod prefix_deletion;
mod rate_limits;
mod replicas;
mod restore;
mod sequences;
mod shards;
mod spaces;
mod status;
mod tokens;
mod transactions;
mod upgrade;
mod verification;
mod watch;

use crate::http::route::Route;
use spaces::with_space_routes;

/// The node's own routes. A lookup tries them in this order, so the busiest come first.
pub(crate) fn routes() -> Vec<Route> {
    let resources = [
        with_space_routes(keys::routes()),
        with_space_routes(batch::routes()),
        with_space_routes(listing::routes()),
        with_space_routes(transactions::routes()),
        with_space_routes(sequences::routes()),
        with_space_routes(counters::routes()),
        with_space_routes(watch::routes()),
        with_space_routes(last_change::routes()),
        with_space_routes(prefix_deletion::routes()),
        leases::routes(),
        spaces::routes(),
        cluster::routes(),
        map::routes(),
        groups::routes(),
        give_up::routes(),
        leadership::routes(),
        verification::routes(),
        leader_zone::routes(),
        rate_limits::routes(),
        hot_keys::routes(),
        shards::routes(),
        moves::routes(),
        nodes::routes(),
        replicas::routes(),
        controller_rebuild::routes(),
        upgrade::routes(),
        placement::routes(),
        backup::routes(),
        backup_schedule::routes(),
        backup_reports::routes(),
        identity::routes(),
        founding::routes(),
        restore::routes(),
        tokens::routes(),
        status::routes(),
        health::routes(),
        metrics::routes(),
        openapi::routes(),
    ];
    resources.into_iter().flatten().map(error_responses::with_common_problems).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use http_routes::RouteTable;
    use hyper::Method;

    /// A route's own path leads to it, and near misses lead nowhere.
    #[test]
    fn paths_are_exact() {
        let table = RouteTable::new(routes(), Vec::new());
        let found = |path| {
            table.path_entry(table.look_up_route(&Method::GET, path)).map(|entry| entry.label.as_str())
        };
        for entry in table.paths() {
            assert_eq!(found(&entry.label), Some(entry.label.as_str()));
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
