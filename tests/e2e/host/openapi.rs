//! `/openapi.json` describes the routes of the services that a node runs.

use crate::support::{Api, SecuredCluster, one_node};
use common::btree::CollectBTree;
use serde_json::{Value, json};
use tests::Shape;

/// Every route of every enabled service is in the document with a summary, and the document holds together.
#[tokio::test(flavor = "multi_thread")]
async fn every_route_of_every_service_is_documented() {
    let node = SecuredCluster::start_every_service().await.0;
    let document = node.admin_json(1, "GET /openapi.json", "").await;
    let table = node.admin_json(1, "GET /v1/services/routes", "").await;
    let routes = table["routes"].as_array().unwrap();
    assert!(routes.len() > 140, "{table}");
    for route in routes {
        let path = route["path"].as_str().unwrap().replace("{*", "{");
        let Some(method) = route["method"].as_str() else {
            let mut endpoints = document["x-endpoints"].as_array().unwrap().iter();
            let endpoint =
                endpoints.find(|it| it["service"] == route["service"] && it["name"] == route["door"]);
            for operation in endpoint.unwrap()["paths"][&path].as_object().unwrap().values() {
                assert!(has_summary(operation) && operation["externalDocs"]["url"].is_string(), "{route}");
            }
            continue;
        };
        let operation = &document["paths"][&path][method.to_lowercase()];
        assert!(has_summary(operation), "declare it with Routes::route: {route}");
        assert_eq!(operation["tags"], json!([route["service"]]), "{route}");
    }
    let ids: Vec<_> =
        operations(&document).map(|operation| operation["operationId"].as_str().unwrap()).collect();
    assert_eq!(ids.iter().collect_set().len(), ids.len(), "{ids:?}");
    check_schemas(&document, &document, "");
}

/// Every write of the node and of every service takes an `Idempotency-Key`. A retry gets the first response, and each token has its
/// own keys.
#[tokio::test(flavor = "multi_thread")]
async fn every_write_takes_an_idempotency_key() {
    let node = SecuredCluster::start_every_service().await.0;
    let document = node.admin_json(1, "GET /openapi.json", "").await;
    let is_key = |it: &Value| {
        it["name"] == "Idempotency-Key" || it["$ref"] == "#/components/parameters/IdempotencyKey"
    };
    for (path, methods) in document["paths"].as_object().unwrap() {
        for method in ["post", "put", "patch", "delete"] {
            let Some(operation) = methods.get(method) else { continue };
            let description = operation["description"].as_str().unwrap_or_default();
            let is_query = method == "post" && description.contains("needs the right read for the service");
            let takes_key = operation["parameters"].as_array().unwrap().iter().any(is_key);
            // Founding can be repeated as it is, and precedes the cluster that would store a receipt.
            let is_exempt = path.starts_with("/sign-") || path == "/v1/cluster/founding";
            assert!(takes_key || is_query || is_exempt, "{method} {path}");
        }
    }
    let twice = async |api: &Api, line: &str, body: Value| {
        let first = api.send_with(line, &[("idempotency-key", "k")], body.clone()).await;
        assert!(first.is_success(), "{line}: {first:?}");
        let again = api.send_with(line, &[("idempotency-key", "k")], body).await;
        assert_eq!(again.status_and_text(), first.status_and_text(), "{line}");
        first.json()
    };
    let (admin, publish) = (node.api(1), "POST /v1/pubsub/topics/orders");
    twice(&admin, "POST /v1/tokens", json!({"name": "new", "role": "read"})).await;
    let writer = node.api_as(1, &node.create_token(json!({"name": "writer", "role": "write"})).await);
    admin.call("PUT /v1/pubsub/settings/orders", json!({})).await;
    let number = twice(&admin, publish, json!(1)).await["number"].as_u64().unwrap();
    admin.send_with(publish, &[("idempotency-key", "k")], json!(2)).await.expect(422);
    assert_eq!(twice(&writer, publish, json!(1)).await["number"], number + 1);

    let limited = json!({"name": "app", "role": "write", "keys": ["default/app/"]});
    let (app, grant) =
        (node.api_as(1, &node.create_token(limited).await), "POST /v1/leases?ttl=600000&near=app/k");
    let lease = twice(&app, grant, Value::Null).await;
    twice(&app, &format!("DELETE /v1/leases/{}", lease["lease"]), Value::Null).await;
    assert_eq!(twice(&app, grant, Value::Null).await, lease);
    assert_ne!(twice(&admin, grant, Value::Null).await, lease);

    // A stamp of the Rust client, as a proxy's log may show it, gives another token neither values nor a lease.
    let stamp = format!("flotilla-stamp=a60100000000{}{}", "07".repeat(16), "0100000000000000".repeat(2));
    let (txn, grant) = (format!("POST /v1/txn?{stamp}"), format!("{grant}&{stamp}"));
    let swap =
        |key: &str| json!({"then": [{"op": "get", "key": key}, {"op": "put", "key": key, "value": "v"}]});
    admin.call("PUT /v1/kv/private", "secret").await;
    twice(&admin, &txn, swap("private")).await;
    app.send(&txn, swap("app/k")).await.expect(409);
    assert_ne!(twice(&admin, &grant, Value::Null).await, twice(&app, &grant, Value::Null).await);
}

/// A route's parameters, body and response come from its handler's types; a service that is off has no routes in the document.
#[tokio::test(flavor = "multi_thread")]
async fn handlers_document_the_routes_of_enabled_services() {
    let settings = ["registry.enabled=false", "consul.enabled=false", "mapreduce.enabled=true"];
    let settings = settings.map(|setting| format!("services.{setting}")).into();
    let node = SecuredCluster::start(Shape { settings, ..one_node() }).await;
    let document = node.admin_json(1, "GET /openapi.json", "").await;
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.keys().all(|path| !path.starts_with("/v1/registry")));
    assert!(document["components"]["schemas"].get("RegistryRegistrationInput").is_none());
    assert_eq!(document["x-endpoints"], json!([]));

    let submit = &paths["/v1/mapreduce/jobs"]["post"];
    assert_eq!(submit["operationId"], "mapreduceSubmitJob");
    assert_eq!(
        submit["description"],
        "A token needs the right write for the service mapreduce and all keys."
    );
    let schema = |message: &Value| message["content"]["application/json"]["schema"]["$ref"].clone();
    assert_eq!(schema(&submit["requestBody"]), "#/components/schemas/MapreduceJobInput");
    assert_eq!(schema(&submit["responses"]["201"]), "#/components/schemas/MapreduceJobId");
    assert!(paths["/v1/mapreduce/jobs/{id}/cancel"]["post"]["responses"]["204"].is_object());
    assert!(paths["/shards"]["get"]["responses"]["200"]["content"]["text/html"].is_object());
    let parameters = paths["/v1/mapreduce/jobs/{id}/log"]["get"]["parameters"].as_array().unwrap();
    for (name, location, kind, is_required) in [
        ("id", "path", "string", true),
        ("task", "query", "string", true),
        ("attempt", "query", "integer", false),
    ] {
        let parameter = parameters.iter().find(|parameter| parameter["name"] == name).unwrap();
        assert!(parameter["in"] == location && parameter["schema"]["type"] == kind, "{parameter}");
        assert_eq!(parameter["required"] == true, is_required, "{parameter}");
    }
}

/// An undocumented route has its path as its summary.
fn has_summary(operation: &Value) -> bool {
    operation["summary"].as_str().is_some_and(|summary| !summary.is_empty() && !summary.contains('/'))
}

fn operations(document: &Value) -> impl Iterator<Item = &Value> {
    let paths = document["paths"].as_object().expect("paths").values();
    paths.flat_map(|path| path.as_object().expect("methods").values())
}

/// Checks that each reference in `value` resolves, and that it has no keyword that client generators get wrong.
fn check_schemas(document: &Value, value: &Value, pointer: &str) {
    match value {
        Value::Array(values) => values.iter().for_each(|value| check_schemas(document, value, pointer)),
        Value::Object(members) => {
            if let Some(target) = value["$ref"].as_str() {
                assert!(document.pointer(&target[1..]).is_some(), "{pointer} refers to {target}");
            }
            for keyword in ["oneOf", "const", "prefixItems", "patternProperties"] {
                assert!(!members.contains_key(keyword), "{pointer} has {keyword}");
            }
            assert!(value["items"] != true, "{pointer} has a boolean schema");
            for (name, member) in members {
                check_schemas(document, member, &format!("{pointer}/{name}"));
            }
        }
        _ => {}
    }
}
