//! No route on a node's port ignores a part of a request. The routes are those of `permissions.txt`, which `permissions.rs` holds
//! to what the node serves. Consul's port is left out: it behaves as Consul does.

use crate::support::SecuredCluster;
use crate::support::permission_table::{Endpoint, cases, example_path};
use common::btree::CollectBTree;
use std::collections::BTreeSet;

/// Routes whose body is not JSON: a value, a message, a file, a form or a format of their own.
const OTHER_BODIES: [&str; 45] = [
    "PUT /v1/kv/{key}",
    "POST /v1/kv/{key}",
    "POST /v1/sequences/{key}",
    "PUT /v1/spaces/{space}/kv/{key}",
    "POST /v1/spaces/{space}/kv/{key}",
    "POST /v1/spaces/{space}/sequences/{key}",
    "POST /v1/backup",
    "POST /v1/cluster/recreation",
    "POST /v1/bus/feeds/{feed}",
    "PUT /v1/files/{bucket}/{*key}",
    "PUT /v1/files/-/uploads/{id}",
    "POST /v1/files/-/tus",
    "POST /v1/files/-/tus/",
    "HEAD /v1/files/-/tus/{id}",
    "PATCH /v1/files/-/tus/{id}",
    "POST /v1/files/-/tus/{id}",
    "DELETE /v1/files/-/tus/{id}",
    "POST /v1/logs",
    "POST /v1/logs/loki/api/v1/push",
    "POST /v1/logs/loki/api/v1/series",
    "POST /v1/members/gossip/{name}",
    "POST /v1/metrics",
    "POST /v1/metrics/api/v1/admin/tsdb/delete_series",
    "PUT /v1/metrics/api/v1/admin/tsdb/delete_series",
    "POST /v1/metrics/api/v1/labels",
    "POST /v1/metrics/api/v1/query",
    "POST /v1/metrics/api/v1/query_exemplars",
    "POST /v1/metrics/api/v1/query_range",
    "POST /v1/metrics/api/v1/series",
    "POST /v1/metrics/api/v1/write",
    "POST /v1/metrics/import",
    "POST /v1/metrics/pushgateway/metrics/{*group}",
    "PUT /v1/metrics/pushgateway/metrics/{*group}",
    "POST /v1/pubsub/topics/{topic}",
    "POST /v1/registry/{service}/{instance}/checks/{check}/{status}",
    "POST /v1/s3/buckets",
    "POST /v1/sample",
    "PUT /v1/services/chunks/blobs/{blob}/{number}",
    "POST /v1/topics/{topic}/records",
    "POST /v1/traces",
    "PUT /v1/web/sites/{host}",
    "POST /v1/work/files/{*name}",
    "POST /console/play",
    "POST /keys/key",
    "POST /sign-in",
];

const NO_BODY: &str = "takes no request body";

/// Every route rejects a body that it does not read, an unknown JSON field and an unknown query parameter, and names the mistake.
/// A route without a body accepts `{}`.
#[tokio::test(flavor = "multi_thread")]
async fn no_route_ignores_input() {
    let node = SecuredCluster::start_every_service().await.0;
    let endpoints = cases().into_iter().map(|case| case.endpoint);
    let routes: BTreeSet<Endpoint> = endpoints
        .filter(|endpoint| endpoint.door.is_none() && !["PAGE", "DOOR"].contains(&endpoint.method.as_str()))
        .collect_set();
    let mut ignored = Vec::new();
    for route in &routes {
        let is_page = route.service != "node" && !route.pattern.starts_with("/v1/");
        let (has_other_body, is_head) = (
            OTHER_BODIES.contains(&format!("{} {}", route.method, route.pattern).as_str()),
            route.method == "HEAD",
        );
        if !is_page {
            let error = error_of(&node, route, "?surplus=1", "").await;
            if !error.as_ref().is_some_and(|text| is_head || text.contains("surplus")) {
                ignored.push(format!("{route:?} with ?surplus=1: {error:?}"));
            }
        }
        let is_list = route.method == "POST" && route.pattern == "/v1/work/jobs/{job}";
        let error =
            error_of(&node, route, "", if is_list { r#"[{"surplus":1}]"# } else { r#"{"surplus":1}"# }).await;
        let takes_no_body = error.as_ref().is_some_and(|text| is_head || text.contains(NO_BODY));
        let names_field = error.as_ref().is_some_and(|text| text.contains("surplus"));
        let is_right = if has_other_body { !takes_no_body } else { takes_no_body || names_field };
        if !is_right {
            ignored.push(format!("{route:?} with a body: {error:?}"));
        }
        if takes_no_body
            && error_of(&node, route, "", "{ }\n").await.is_some_and(|text| text.contains(NO_BODY))
        {
            ignored.push(format!("{route:?} rejects an empty object"));
        }
    }
    assert!(routes.len() > 150 && ignored.is_empty(), "{}", ignored.join("\n"));
}

/// The body of the response if it is a 400 or a 422.
async fn error_of(
    node: &SecuredCluster,
    route: &Endpoint,
    query: &str,
    body: &'static str,
) -> Option<String> {
    let path =
        example_path(&route.pattern.replace("{status}", "passing").replace("/lab/{name}", "/lab/clocks"));
    let line = format!("{} {path}{query}", route.method);
    let request = node.api(1).request(&line).header("content-type", "application/json").body(body);
    // Other responses may be endless streams.
    let response = request.send().await.expect(&line);
    match response.status().as_u16() {
        400 | 422 => Some(response.text().await.expect("a whole response")),
        _ => None,
    }
}
