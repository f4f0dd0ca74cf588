//! Applications with similar names on one node: what `operations.txt` cannot express, such as listings and shared IDs.

use super::operations::kafka_error_code;
use super::{AllServicesNode, text};
use crate::support::{Api, ChildExt, RunExt, until};
use serde_json::json;
use tokio::net::TcpListener;

const OTHERS: [&str; 2] = ["shop2", "shop-x"];

const GROUP_AUTHORIZATION_FAILED: i16 = 30;

/// `shop` neither sees nor changes what the others have created.
pub(super) async fn check_isolation(matrix: &AllServicesNode) {
    for name in OTHERS {
        create_application(matrix, name).await;
    }
    let token = create_application(matrix, "shop").await;
    let (api, consul) = (matrix.node.api_as(1, &token), consul_api(matrix, &token));
    for (api, paths) in
        [(&api, "files topics registry"), (&consul, "catalog/services agent/services agent/checks")]
    {
        for path in paths.split(' ') {
            assert_only_shop(&api.get(&format!("/v1/{path}")).await.expect(200).text());
        }
    }
    assert_only_shop(&matrix.node.cli_as(&token).text("registry list").await);
    consul.send("PUT /v1/agent/service/deregister/web", "").await.expect(200);
    consul.send("PUT /v1/agent/service/deregister/web", "").await.expect(404);
    consul.send("PUT /v1/agent/check/fail/service:web", "").await.expect(404);
    for other in OTHERS {
        for (api, line, body) in [
            (&api, "GET /v1/files/$/a", ""),
            (&api, "DELETE /v1/topics/$.orders", ""),
            (&api, "POST /v1/pubsub/topics/$.live", "text"),
            (&api, "GET /v1/pubsub/events?topic=$.orders", ""),
            (&api, "GET /v1/registry/$?watch=true", ""),
            (&api, "DELETE /v1/registry/$/web?force=true", ""),
            (
                &api,
                "POST /v1/registry/-/instances/changes",
                r#"{"service":"$","instance":"web","action":{"deregister":{"force":true}}}"#,
            ),
            (&api, "GET /v1/spaces/registry/kv", ""),
            (&api, "GET /v1/logs/sources", ""),
            (&consul, "GET /v1/health/service/$", ""),
            (&consul, "GET /v1/health/state/any", ""),
            (&consul, "GET /v1/kv/k", ""),
            (&consul, "PUT /v1/agent/service/register", r#"{"Name":"$"}"#),
            (&consul, "PUT /v1/agent/check/register", r#"{"Name":"machine","TTL":"1h"}"#),
            (&consul, "PUT /v1/agent/maintenance?enable=true", ""),
            (&consul, "PUT /v1/catalog/deregister", r#"{"Node":"flotilla","ServiceID":"web"}"#),
        ] {
            let reply = api.send(&line.replace('$', other), body.replace('$', other).as_str()).await;
            assert!(
                reply.status == 403 && reply.text().contains("the token shop may not"),
                "{line}: {}",
                reply.text()
            );
        }
        let (kafka, group) = (text(&matrix.door("kafka", "kafka")["listen"]), format!("{other}.billing"));
        for (request, name) in [
            ("DescribeGroups", group.as_str()),
            ("DeleteGroups", group.as_str()),
            ("ConsumerGroupHeartbeat", "shop.orders"),
        ] {
            let code = kafka_error_code(kafka, &token, request, name, &group, 0).await;
            assert_eq!(code, Some(GROUP_AUTHORIZATION_FAILED), "{request}");
        }
        let instance = matrix.node.admin_json(1, &format!("GET /v1/registry/{other}/web"), "").await;
        assert!(instance["checks"]["service:web"].is_object(), "{instance}");
    }
    for (instance, token) in [("scoped", &token), ("whole", &matrix.tokens["service-registry"])] {
        run_registers_a_program(matrix, token, instance).await;
    }
}

/// All applications give their Consul instance the same ID. Each may read the live messages of the others' orders, but not the records.
async fn create_application(matrix: &AllServicesNode, name: &str) -> String {
    let scopes = "files:write:$ topics:write:$.* channels:write:$.* registry:write:$ logs:send \
                  channels:read:shop2.orders channels:read:shop-x.orders"
        .replace('$', name);
    let token =
        matrix.node.create_token(json!({"name": name, "scopes": Vec::from_iter(scopes.split(' '))})).await;
    let api = matrix.node.api_as(1, &token);
    api.retry(&format!("PUT /v1/files/{name}/a"), "text").await;
    api.retry("POST /v1/topics", json!({"name": format!("{name}.orders")}).to_string().as_str()).await;
    let instance = json!({"Name": name, "ID": "web", "Port": 1, "Check": {"TTL": "1h"}}).to_string();
    consul_api(matrix, &token).retry("PUT /v1/agent/service/register", instance.as_str()).await;
    token
}

/// `flotilla run` and `flotilla registry` work with a token that covers no key.
async fn run_registers_a_program(matrix: &AllServicesNode, token: &str, instance: &str) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let (cli, port) = (matrix.node.cli_as(token), listener.local_addr().expect("an address").port());
    let mut run = matrix
        .node
        .cli_as(token)
        .subcommand("run")
        .spawn(&format!("--service shop --instance {instance} --port {port} --check true -- sleep 600"));
    let show = format!("registry show shop {instance}");
    until("the program is registered", async || cli.run(&show).await.text().contains("script: passing"))
        .await;
    cli.expect(4, &format!("registry delete shop {instance}")).await;
    run.signal("TERM");
    run.exit_code().await;
    cli.expect(3, &show).await;
}

fn consul_api(matrix: &AllServicesNode, token: &str) -> Api {
    Api::new(text(&matrix.door("consul", "http")["listen"])).with_token(token)
}

fn assert_only_shop(listing: &str) {
    assert!(listing.contains("shop") && !OTHERS.iter().any(|other| listing.contains(other)), "{listing}");
}
