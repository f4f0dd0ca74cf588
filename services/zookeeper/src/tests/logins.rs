//! How clients log in where tokens are required, and what rotations and revocations do to them.

use crate::sasl::DigestMd5Response;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{BufMut, BytesMut};
use client::tree::{TreeCommand, TreeError, TreeRefusal};
use embedded_node::zookeeper::*;
use embedded_node::{EmbeddedNode, EmbeddedNodeOptions};
use serde_json::{Value, json};
use sha1::{Digest, Sha1};
use test_support::{eventually, in_time, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use trees::znodes::{SessionTicket, ZnodeCommand, session_key};
use zookeeper_wire::create_mode::{EPHEMERAL, PERSISTENT};
use zookeeper_wire::{AclEntry, ErrorCode, Request, Response, ZooKeeperClient, write_frame};

/// Returns a node and its token `app`, which has the login `ada:one` and the subject `CN=spark`.
async fn start(requires_tokens: bool) -> (EmbeddedNode, String) {
    let options = EmbeddedNodeOptions { requires_tokens, has_tls: true, ..EmbeddedNodeOptions::default() };
    let node = EmbeddedNode::start(Box::new(crate::service()), options).await;
    let logins = json!({"zookeeper": {"id": "ada", "secret": "one"}, "zookeeper_subjects": ["CN=spark"]});
    let token = issue(
        &node,
        "",
        json!({"name": "app", "role": "write", "services": ["zookeeper"], "logins": logins}),
    )
    .await;
    (node, token)
}

async fn issue(node: &EmbeddedNode, path: &str, body: Value) -> String {
    let (status, text) = node.http(&format!("POST /v1/tokens{path}"), &body.to_string()).await;
    assert_eq!(status, 200, "{text}");
    serde_json::from_str::<Value>(&text).unwrap()["token"].as_str().unwrap().to_owned()
}

async fn log_in(node: &EmbeddedNode, digest: &str) -> ZooKeeperConnection {
    let mut client = node.open_session().await;
    client.succeed(auth("digest", digest)).await;
    client
}

fn create_for(path: &str, scheme: &str, id: &str) -> Request {
    let acl = vec![AclEntry { scheme: scheme.into(), id: id.into(), ..AclEntry::open() }];
    Request::Create { path: path.into(), data: None, acl, flags: PERSISTENT }
}

/// Sends a frame, and returns the reply from its error code on.
async fn exchange(socket: &mut TcpStream, encode: impl FnOnce(&mut BytesMut)) -> Vec<u8> {
    let mut frame = BytesMut::new();
    encode(&mut frame);
    socket.write_all(&frame).await.unwrap();
    let mut reply = vec![0; in_time(socket.read_u32()).await.unwrap() as usize];
    socket.read_exact(&mut reply).await.unwrap();
    reply.split_off(12)
}

fn encode_sasl(message: &str, output: &mut BytesMut) {
    write_frame(output, |output| {
        for number in [1, 102, message.len() as i32] {
            output.put_i32(number);
        }
        output.put_slice(message.as_bytes());
    });
}

/// A chosen digest and `USER:TOKEN` keep their znodes through rotations, and no other token gets them.
#[tokio::test(flavor = "multi_thread")]
async fn digests_survive_rotations() {
    let (node, mut token) = start(true).await;
    let mut client = log_in(&node, "ada:one").await;
    for (path, user, password) in [("/imported", "ada", "one"), ("/released", "bob", token.as_str())] {
        let id = format!("{user}:{}", STANDARD.encode(Sha1::digest(format!("{user}:{password}"))));
        client.succeed(create_for(path, "digest", &id)).await;
    }
    for path in ["/first", "/second"] {
        log_in(&node, &format!("bob:{token}")).await.succeed(create_for(path, "auth", "")).await;
        token = issue(&node, "/app/rotate", json!({})).await;
    }
    log_in(&node, "ada:one").await.succeed(set("/imported", "", -1)).await;
    let mut own = log_in(&node, &format!("bob:{token}")).await;
    let mut other = log_in(&node, &format!("bob:{}", node.admin_token.as_ref().unwrap())).await;
    for path in ["/released", "/first", "/second"] {
        own.succeed(set(path, "", -1)).await;
        assert_eq!(other.result(get(path, false)).await, Err(ErrorCode::NO_AUTH));
    }
    assert_eq!(log_in(&node, "ada:two").await.result(sync()).await, Err(ErrorCode::AUTH_REQUIRED));
    issue(&node, "/app/rotate", json!({"drop_zookeeper": true})).await;
    assert_eq!(log_in(&node, "ada:one").await.result(sync()).await, Err(ErrorCode::AUTH_REQUIRED));
}

/// The right password gives the identity `sasl`, which a digest of the same user does not.
#[tokio::test(flavor = "multi_thread")]
async fn sasl_admits_a_chosen_login() {
    check_sasl(true).await;
}

/// An imported `sasl` ACL has its user on a cluster without tokens too.
#[tokio::test(flavor = "multi_thread")]
async fn sasl_works_while_tokens_are_off() {
    check_sasl(false).await;
}

async fn check_sasl(requires_tokens: bool) {
    let (node, _) = start(requires_tokens).await;
    let mut creator = log_in(&node, "ada:one").await;
    creator.succeed(create_for("/a", "sasl", "ada")).await;
    assert_eq!(creator.result(get("/a", false)).await, Err(ErrorCode::NO_AUTH));
    for (secret, code) in [("ada::two", ErrorCode::AUTH_FAILED.0), ("ada::one", 0)] {
        let socket = &mut TcpStream::connect(&node.address).await.unwrap();
        exchange(socket, |output| new_session(SESSION_TIMEOUT_MS).encode(output)).await;
        let challenge = exchange(socket, |output| encode_sasl("", output)).await;
        let nonce = std::str::from_utf8(&challenge[8..]).unwrap().split('"').nth(3).unwrap();
        let text =
            format!("username=ada,authzid=ada,nonce={nonce},cnonce=1,digest-uri=zookeeper/zk-sasl-md5");
        let proof = DigestMd5Response::parse(text.as_bytes(), nonce)
            .unwrap()
            .digest(secret.as_bytes(), "AUTHENTICATE")
            .unwrap();
        let reply = exchange(socket, |output| encode_sasl(&format!("{text},response={proof}"), output)).await;
        assert_eq!(reply[..4], code.to_be_bytes());
        if code == 0 {
            assert_eq!(exchange(socket, |output| set("/a", "", -1).encode(2, output)).await[..4], [0; 4]);
        }
    }
}

/// A chosen subject or network admits a client that sends nothing, with its token's rights.
#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_networks_admit_clients() {
    let (node, _) = start(true).await;
    let call = async |name: &str, request: Request| {
        let stream = node.connect_tls(Some(name)).await;
        let mut client = ZooKeeperClient::connect(stream, &new_session(SESSION_TIMEOUT_MS)).await.unwrap();
        in_time(client.call(&request)).await.unwrap().result
    };
    assert_eq!(call("other", sync()).await, Err(ErrorCode::AUTH_REQUIRED));
    issue(
        &node,
        "",
        json!({"name": "near", "role": "read", "logins": {"zookeeper_networks": ["127.0.0.0/8"]}}),
    )
    .await;
    for request in [
        create_for("/a", "auth", ""),
        set("/a", "", -1),
        create_for("/b", "ip", "127.0.0.0/24"),
        set("/b", "", -1),
    ] {
        call("spark", request).await.unwrap();
    }
    let identities = vec![("ip".into(), "127.0.0.1".into()), ("x509".into(), "CN=spark".into())];
    assert_eq!(call("spark", Request::WhoAmI {}).await, Ok(Response::Identities(identities)));
    let mut reader = node.open_session().await;
    reader.succeed(auth("ip", "10.0.0.1")).await;
    reader.succeed(get("/b", false)).await;
    for request in [get("/a", false), delete("/b")] {
        assert_eq!(reader.result(request).await, Err(ErrorCode::NO_AUTH));
    }
}

/// Requests ahead of a token are answered in order, also large ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_token_may_follow_requests() {
    let (node, token) = start(true).await;
    let first = log_in(&node, "ada:one").await;
    let mut client = ZooKeeperConnection::connect(&node.address, &first.resumption(0)).await;
    for request in [create("/a", vec![0; 100_000], EPHEMERAL), get("/a", false), auth("token", &token)] {
        client.send(&request);
    }
    for _ in 0..3 {
        in_time(client.receive()).await.unwrap().result.unwrap();
    }
}

/// A revoked session ends although handshakes at other nodes renew it. One that a valid token has resumed goes on.
#[tokio::test(flavor = "multi_thread")]
async fn only_revoked_sessions_are_closed() {
    let (node, _) = start(true).await;
    let open = async || {
        let mut client = ZooKeeperConnection::connect(&node.address, &new_session(4_000)).await;
        client.succeed(auth("digest", "ada:one")).await;
        client.resumption(0)
    };
    let mut resumed = ZooKeeperConnection::connect(&node.address, &open().await).await;
    resumed.succeed(auth("token", node.admin_token.as_ref().unwrap())).await;
    let mut revoked = ZooKeeperConnection::connect(&node.address, &open().await).await;
    revoked.succeed(auth("digest", "ada:one")).await;
    assert_eq!(node.http("DELETE /v1/tokens/app", "").await.0, 204);
    let tree = node.tree();
    let is_ended = async |session: i64| {
        let Some(entry) = tree.get(session_key(session)).await.unwrap() else { return true };
        let renewal = ZnodeCommand::RenewSession(SessionTicket { session, epoch: entry.counters.modified });
        matches!(
            tree.execute(&TreeCommand::Znodes(renewal)).await,
            Err(TreeError::Refused(TreeRefusal::LeaseNotFound))
        )
    };
    eventually("the revoked session has ended", || async {
        let has_ended = is_ended(revoked.session.session).await;
        assert!(!is_ended(resumed.session.session).await);
        has_ended.then_some(())
    })
    .await;
}

/// A token that replaces a revoked one of its name has that one's znodes, for the same user only. The old secret has none.
#[tokio::test(flavor = "multi_thread")]
async fn digests_belong_to_a_name_and_a_user() {
    let (node, old) = start(true).await;
    log_in(&node, &format!("bob:{old}")).await.succeed(create_for("/a", "auth", "")).await;
    assert_eq!(node.http("DELETE /v1/tokens/app", "").await.0, 204);
    let new = issue(&node, "", json!({"name": "app", "role": "write"})).await;
    log_in(&node, &format!("bob:{new}")).await.succeed(get("/a", false)).await;
    let mut other = log_in(&node, &format!("eve:{new}")).await;
    assert_eq!(other.result(get("/a", false)).await, Err(ErrorCode::NO_AUTH));
    assert_eq!(other.result(auth("digest", &format!("bob:{old}"))).await, Err(ErrorCode::AUTH_FAILED));
}

/// A network that may only read resumes a reader's session. A session with locks needs its own login.
#[tokio::test(flavor = "multi_thread")]
async fn a_network_of_readers_keeps_no_locks() {
    let (node, _) = start(true).await;
    let logins = json!({"zookeeper_networks": ["127.0.0.0/8"]});
    issue(&node, "", json!({"name": "near", "role": "read", "logins": logins})).await;
    let reader = node.open_session().await;
    ZooKeeperConnection::connect(&node.address, &reader.resumption(0)).await.succeed(sync()).await;
    let mut holder = log_in(&node, "ada:one").await;
    holder.succeed(create("/lock", "", EPHEMERAL)).await;
    let resume = async || {
        let mut client = ZooKeeperConnection::connect(&node.address, &holder.resumption(0)).await;
        client.succeed(auth("digest", "ada:one")).await;
        client.result(sync()).await
    };
    resume().await.unwrap();
    assert_eq!(node.http("DELETE /v1/tokens/app", "").await.0, 204);
    assert_eq!(resume().await, Err(ErrorCode::AUTH_REQUIRED));
}

/// A session ends although no living node knows its login, and its client keeps reconnecting without one.
#[tokio::test(flavor = "multi_thread")]
async fn handshakes_do_not_keep_the_session_of_a_dead_node() {
    let (node, _) = start(true).await;
    let resumption = node.open_session().await.resumption(0);
    let opening = ZnodeCommand::OpenSession {
        session: resumption.session,
        password_hash: Sha1::digest(&resumption.password).into(),
        timeout_ms: 500,
        ttl_ms: 1_500,
    };
    node.tree().execute(&TreeCommand::Znodes(opening)).await.unwrap();
    until("the session has expired", async || {
        let connected = ZooKeeperConnection::try_connect(&node.address, &resumption).await;
        connected.is_ok_and(|it| it.session.timeout_ms == 0)
    })
    .await;
}
