//! Users, roles and their rights.

use crate::auth::record::{ENFORCEMENT_DELAY, UserDirectoryRecord};
use crate::messages::{PutRequest, RequestOp, TxnRequest};
use access::MemoryClass;
use access::etcd::EtcdAuthChange;
use base64::prelude::{BASE64_STANDARD, Engine};
use embedded_node::etcd::{Gateway, all_keys, text};
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions, grpc};
use prost::Message;
use serde_json::{Value, json};

/// `Gateway::call` would encode names as bytes.
async fn auth(gateway: &Gateway, method: &str, request: Value) -> Value {
    let (_, body) = gateway.http(&format!("POST /v3/auth/{method}"), &request.to_string()).await;
    serde_json::from_str(&body).unwrap()
}

/// Enables authentication. The user `app` reads and writes from `a` to `c`, and writes `w`. Each password is the user's name.
async fn enable(manager: &Gateway) {
    let hash = BASE64_STANDARD.encode(bcrypt::hash_with_salt("app", 4, [7; 16]).unwrap().to_string());
    for (method, request) in [
        ("user/add", json!({"name": "root", "password": "root"})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("user/add", json!({"name": "app", "hashedPassword": hash})),
        ("role/add", json!({"name": "app"})),
        (
            "role/grant",
            json!({"name": "app", "perm": {"permType": "READWRITE", "key": "YQ==", "range_end": "Yw=="}}),
        ),
        ("role/grant", json!({"name": "app", "perm": {"permType": "WRITE", "key": "dw=="}})),
        ("user/grant", json!({"user": "app", "role": "app"})),
        ("enable", json!({})),
    ] {
        assert_eq!(auth(manager, method, request).await["message"], Value::Null, "{method}");
    }
}

async fn log_in(gateway: &Gateway, name: &str) -> Gateway {
    let response = auth(gateway, "authenticate", json!({"name": name, "password": name})).await;
    Gateway { token: Some(response["token"].as_str().unwrap().into()), ..gateway.clone() }
}

/// No method lets a user past its ranges.
#[tokio::test(flavor = "multi_thread")]
async fn a_user_reaches_only_its_ranges() {
    let (node, anonymous) = super::start(&[]).await;
    anonymous.call("lease/grant", json!({"ID": 1, "TTL": 600})).await;
    for key in ["a", "z"] {
        anonymous.call("kv/put", json!({"key": key, "lease": 1})).await;
    }
    enable(&anonymous).await;
    assert_eq!(anonymous.refusal("kv/range", all_keys()).await, (3, "etcdserver: user name is empty".into()));
    assert_eq!(auth(&anonymous, "authenticate", json!({"name": "app", "password": "root"})).await["code"], 3);
    let login = auth(&anonymous, "authenticate", json!({"name": "app", "password": "app"})).await;
    assert_eq!(login["header"]["revision"], "3");
    let app = log_in(&anonymous, "app").await;
    app.put("w", "1").await;
    app.call("lock/lock", json!({"name": "b"})).await;
    assert_eq!(auth(&app, "user/get", json!({"name": "app"})).await["roles"], json!(["app"]));
    for (method, request) in [
        ("kv/range", json!({"key": "a", "range_end": "d", "serializable": true})),
        ("kv/put", json!({"key": "c"})),
        ("kv/put", json!({"key": "w", "prev_kv": true})),
        ("kv/put", json!({"key": "b", "lease": 1})),
        ("kv/deleterange", json!({"key": "a", "range_end": "\0"})),
        ("kv/txn", json!({"compare": [{"key": "w"}]})),
        ("kv/txn", json!({"failure": [{"request_txn": {"success": [{"request_put": {"key": "z"}}]}}]})),
        ("kv/compaction", json!({"revision": 2})),
        ("lease/revoke", json!({"ID": 1})),
        ("lease/timetolive", json!({"ID": 1, "keys": true})),
        ("lock/lock", json!({"name": "z"})),
        ("lock/unlock", json!({"key": "z"})),
        ("election/leader", json!({"name": "z"})),
        ("election/observe", json!({"name": "z"})),
        ("election/proclaim", json!({"leader": {"key": "z"}})),
        ("election/resign", json!({"leader": {"key": "z"}})),
        ("maintenance/hashkv", json!({})),
        ("maintenance/alarm", json!({"action": "ACTIVATE", "alarm": "NOSPACE"})),
        ("auth/user/list", json!({})),
        ("auth/user/grant", json!({"user": "app", "role": "root"})),
    ] {
        assert_eq!(app.refusal(method, request.clone()).await.0, 7, "{method} {request}");
    }
    // These share their calls. A put with only a key is also a range.
    let sender = grpc::connect(&app.address).await;
    for (key, refused) in [("a", &[][..]), ("w", &["Range"]), ("c", &["Range", "Put", "Txn"])] {
        let put = PutRequest { key: key.into(), ..PutRequest::default() };
        let success = vec![RequestOp { request_put: Some(put.clone()), ..RequestOp::default() }];
        let (put, txn) =
            (put.encode_to_vec(), TxnRequest { success, ..TxnRequest::default() }.encode_to_vec());
        for (method, request) in [("Range", &put), ("Put", &put), ("Txn", &txn)] {
            let result =
                grpc::unary(&sender, &format!("/etcdserverpb.KV/{method}"), app.token.as_deref(), request)
                    .await;
            assert_eq!(
                result.err().map(|(code, _)| code),
                refused.contains(&method).then_some(7),
                "{method} {key}"
            );
        }
    }
    assert!(node.http("GET /v1/services/data", "").await.1.contains("etcd's port asks for credentials"));
}

/// A revoked right and a new password count for the next call, and for running watchers.
#[tokio::test(flavor = "multi_thread")]
async fn changes_take_effect_at_once() {
    let (_node, anonymous) = super::start(&[]).await;
    enable(&anonymous).await;
    let (root, app) = (log_in(&anonymous, "root").await, log_in(&anonymous, "app").await);
    assert_eq!(root.call("auth/status", json!({})).await["authRevision"], 8);
    let mut stream = app.open_watch_stream().await.unwrap();
    let denied = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    for (key, reason) in [("z", denied), ("a", "")] {
        stream.send(json!({"create_request": {"key": key}})).await.unwrap();
        assert_eq!(text(&stream.response().await["cancel_reason"]), reason);
    }
    auth(&root, "user/revoke", json!({"name": "app", "role": "app"})).await;
    assert_eq!(app.refusal("kv/range", json!({"key": "a"})).await.0, 7);
    root.put("a", "secret").await;
    assert_eq!(stream.response().await["cancel_reason"], denied);
    auth(&root, "user/changepw", json!({"name": "app", "password": "new"})).await;
    assert_eq!(
        app.refusal("kv/range", json!({"key": "a"})).await,
        (16, "etcdserver: invalid auth token".into())
    );
}

/// A range that waits for memory does not return what was written after its user had lost the right to read it.
#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_range_does_not_read_past_a_revocation() {
    let (node, anonymous) = super::start(&[]).await;
    enable(&anonymous).await;
    let app = log_in(&anonymous, "app").await;
    let account = node.request_memory.account("other reads", MemoryClass::Read);
    let all_memory = account.reserve_without_deadline(account.bytes_max()..=account.bytes_max()).await;
    let revoking = async {
        test_support::until("the range waits", async || {
            node.request_memory.usage().iter().any(|it| it.name == "etcd responses" && it.waiting > 0)
        })
        .await;
        // Calls at the port could wait for memory too.
        let record = UserDirectoryRecord::new(&node.client, "etcd", client::Consistency::Linearizable);
        let stored = record.read().await.unwrap();
        let mut directory = record.decode(stored.as_ref()).unwrap();
        directory.apply(EtcdAuthChange::RevokeRole { user: "app", role: "app" }).unwrap();
        assert!(record.replace(stored.as_ref(), &directory).await.unwrap());
        tokio::time::sleep(ENFORCEMENT_DELAY).await;
        node.tree().put("a", "secret").await.unwrap();
        drop(all_memory);
    };
    let reading = app.refusal("kv/range", json!({"key": "a", "range_end": "c"}));
    let ((code, _), ()) = tokio::join!(reading, revoking);
    assert_eq!(code, 7);
}

/// Where tokens are required, a certificate names a user, a token keeps its rights, and disabling admits nobody new.
#[tokio::test(flavor = "multi_thread")]
async fn users_combine_with_tokens_and_certificates() {
    let options = EmbeddedNodeOptions {
        settings: &["public_member_list=true"],
        requires_tokens: true,
        has_tls: true,
        ..Default::default()
    };
    let node = EmbeddedNode::start(Box::new(crate::service()), options).await;
    let (admin, anonymous) = (node.gateway(), Gateway { token: None, ..node.gateway() });
    admin.read_all().await;
    let certified = grpc::handshake(node.connect_tls(Some("app")).await).await;
    let put = async |key: &'static str| {
        let request = PutRequest { key: key.into(), ..Default::default() }.encode_to_vec();
        grpc::unary(&certified, "/etcdserverpb.KV/Put", None, &request).await.err().map(|(code, _)| code)
    };
    assert_eq!(put("z").await, None);
    assert_eq!(grpc::unary(&certified, "/etcdserverpb.Auth/UserAdd", None, &[]).await.unwrap_err().0, 7);
    enable(&admin).await;
    assert_eq!((put("a").await, put("z").await), (None, Some(7)));
    admin.put("z", "1").await;
    let root = log_in(&anonymous, "root").await;
    root.call("auth/disable", json!({})).await;
    assert_eq!(root.refusal("kv/range", all_keys()).await.0, 16);
    assert_eq!(anonymous.refusal("kv/range", all_keys()).await.0, 3);
    assert_eq!(anonymous.http("POST /v3/cluster/member/list", "{}").await.0, 200);
}

/// An unused login expires, with the error on which clients log in again.
#[tokio::test(flavor = "multi_thread")]
async fn a_login_expires() {
    let (_node, anonymous) = super::start(&["login_ttl_ms=1"]).await;
    enable(&anonymous).await;
    let app = log_in(&anonymous, "app").await;
    test_support::until_some("it expires", async || {
        (auth(&app, "user/get", json!({"name": "app"})).await["code"] == 16).then_some(())
    })
    .await;
}

/// The loss of the users, as in a group that is given up, admits nobody until the operator says so.
#[tokio::test(flavor = "multi_thread")]
async fn lost_users_do_not_open_the_tree() {
    let (node, anonymous) = super::start(&[]).await;
    enable(&anonymous).await;
    node.client.space(access::ETCD_USERS_SPACE).delete("{etcd}").await.unwrap();
    tokio::time::sleep(ENFORCEMENT_DELAY).await;
    assert_eq!(anonymous.refusal("kv/range", all_keys()).await.0, 3);
    assert!(node.http("GET /v1/services/data", "").await.1.contains("space delete flotilla-etcd-auth"));
    assert_eq!(node.http("DELETE /v1/spaces/flotilla-etcd-auth", "").await.0, 200);
    test_support::until("it is open", async || {
        auth(&anonymous, "user/list", json!({})).await["code"].is_null()
    })
    .await;
}
