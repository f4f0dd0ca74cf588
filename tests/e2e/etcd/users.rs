//! Users on several nodes.

use super::cluster::EtcdCluster;
use super::gateway::{Gateway, number, text};
use crate::support::ClusterExt;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use test_support::{TEST_TIMEOUT, until_some};

/// Of the password `secret`, at the lowest cost.
const PASSWORD_HASH: &str = "$2a$04$abcdefghijklmnopqrstuu2r9OfJnfCsdneAXAGHnS4UpFFP8WIrW";

/// Repeats the call during an election. 400 may say that an earlier attempt has made the change.
async fn auth(node: &Gateway, method: &str, request: Value) -> Value {
    until_some(method, async || {
        let (status, body) = node.http(&format!("POST /v3/auth/{method}"), &request.to_string()).await;
        matches!(status, 200 | 400).then(|| serde_json::from_str::<Value>(&body).expect("JSON"))
    })
    .await
}

async fn add_root_user(node: &Gateway, name: &str) {
    auth(node, "user/add", json!({"name": name, "hashedPassword": BASE64_STANDARD.encode(PASSWORD_HASH)}))
        .await;
    auth(node, "user/grant", json!({"user": name, "role": "root"})).await;
}

async fn log_in(node: Gateway, name: &str) -> Gateway {
    let login = auth(&node, "authenticate", json!({"name": name, "password": "secret"})).await;
    Gateway { token: Some(text(&login["token"])), ..node }
}

/// The gRPC code of the first read that `node` decides for `user`.
async fn read_code(node: Gateway, user: &Gateway) -> u64 {
    let node = Gateway { token: user.token.clone(), ..node };
    until_some("the node answers", async || {
        match node.try_call("kv/range", json!({"key": "k"}), TEST_TIMEOUT).await {
            Ok(_) => Some(0),
            Err(error) => Some(number(&error["code"])).filter(|code| ![0, 14].contains(code)),
        }
    })
    .await
}

/// A login and its revocation count at every node, also at one that slept through the change or was restarted. A user who is added
/// again does not inherit the old logins.
#[tokio::test(flavor = "multi_thread")]
async fn revocations_reach_every_node() {
    let mut etcd = EtcdCluster::start_three(1).await;
    let [leader, sleeper, other] = etcd.roles().await;
    for name in ["root", "app"] {
        add_root_user(&etcd.node(leader), name).await;
    }
    auth(&etcd.node(leader), "enable", json!({})).await;
    for path in ["keys", "history?key=k", "changes?from=1"] {
        etcd.cluster.api(other).get(&format!("/v1/trees/etcd/{path}")).await.expect(403);
    }
    let (root, app) = (log_in(etcd.node(leader), "root").await, log_in(etcd.node(leader), "app").await);
    for id in [other, sleeper] {
        assert_eq!(read_code(etcd.node(id), &app).await, 0);
    }

    etcd.cluster.node(sleeper).signal("STOP");
    auth(&root, "user/revoke", json!({"name": "app", "role": "root"})).await;
    etcd.cluster.node(sleeper).signal("CONT");
    for id in [sleeper, other] {
        assert_eq!(read_code(etcd.node(id), &app).await, 7);
    }

    etcd.cluster.node(other).kill().await;
    auth(&root, "user/delete", json!({"name": "app"})).await;
    add_root_user(&root, "app").await;
    etcd.cluster.start_all().await;
    for (user, code) in [(&app, 16), (&etcd.node(other), 3), (&root, 0)] {
        assert_eq!(read_code(etcd.node(other), user).await, code);
    }
}
