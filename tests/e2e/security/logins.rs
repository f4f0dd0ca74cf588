//! Chosen S3 keys and Kafka logins on real nodes. tests/clients/kafka_logins.py runs SCRAM with stock clients.

use crate::support::kafka::{EncodedFields, RawClient};
use crate::support::s3::S3Key;
use crate::support::{NodeExt, RunExt, ScratchDir, SecuredCluster, flotilla, one_node, until};
use bytes::Buf;
use futures_util::future::join_all;
use serde_json::json;
use tests::eventually;

const ID: &str = "Legacy.User";
const OLD: &str = "old/secret+1";
const NEW: &str = "new/secret+2";
const ACCEPTED: &str = "ListAllMyBucketsResult";

/// A node that requires tokens, and the addresses of its ports.
struct LoginNode {
    secured: SecuredCluster,
    s3: String,
    kafka: String,
}

impl LoginNode {
    async fn start() -> Self {
        let mut secured = SecuredCluster::prepare(&one_node()).await;
        let [s3, kafka] = ["s3", "kafka"].map(|service| secured.cluster.node(1).enable(service));
        secured.start_all().await;
        Self { secured, s3, kafka }
    }

    #[expect(clippy::disallowed_methods, reason = "signatures carry the client's time of day")]
    async fn await_s3_answer(&self, secret: &str, text: &str) {
        let key = S3Key { id: ID.to_owned(), secret: secret.to_owned() };
        eventually(text, async || {
            let request =
                key.request(reqwest::Method::GET, &self.s3, "/", service_recipes::now_ms().cast_signed());
            request.send().await.ok()?.text().await.ok()?.contains(text).then_some(())
        })
        .await;
    }

    async fn log_in_to_kafka(&self, password: &str) -> Option<RawClient> {
        until("the Kafka port is open", async || tokio::net::TcpStream::connect(&self.kafka).await.is_ok())
            .await;
        let mut client = RawClient::connect(&self.kafka).await;
        assert_eq!(client.call(17, 1, EncodedFields::default().string("PLAIN")).await.get_i16(), 0);
        let credentials = EncodedFields::default().bytes(format!("\0{ID}\0{password}").as_bytes());
        let error_code = client.call(36, 0, credentials).await.get_i16();
        (error_code == 0).then_some(client)
    }
}

/// The flags that choose `secret` for both protocols.
fn login_flags(folder: &ScratchDir, secret: &str) -> String {
    let file = folder.path(&secret[..3]);
    let text = format!(
        "AWS_ACCESS_KEY_ID={ID}\nAWS_SECRET_ACCESS_KEY={secret}\nKAFKA_USERNAME={ID}\nKAFKA_PASSWORD={secret}\n"
    );
    std::fs::write(&file, text).expect("the folder is writable");
    format!("--s3-key-from {file} --kafka-login-from {file}")
}

/// Chosen logins survive a restart, overlap during a rotation, and end only if one replaces or drops them. No log or record shows
/// them, and a restore brings them back only with the recovery key.
#[tokio::test(flavor = "multi_thread")]
async fn chosen_logins_follow_their_token() {
    let (mut node, restored) = tokio::join!(LoginNode::start(), LoginNode::start());
    let (folder, cli) = (ScratchDir::new(), node.secured.cli());
    let [old, new] = [OLD, NEW].map(|secret| login_flags(&folder, secret));
    let [backup, recovery] = ["backup", "recovery"].map(|name| folder.path(name));
    cli.expect(0, format!("token create app --role write {old}").as_str()).await;
    assert!(cli.text("token show app").await.contains(&format!("kafka:{ID} s3:{ID}")));
    cli.expect(0, format!("token recovery-key --to {recovery}").as_str()).await;
    cli.expect(0, format!("backup {backup}").as_str()).await;
    let audit = node.secured.audit_entry("--s3-key-from").await.to_string();
    let stored = cli.text("kv scan --space access --prefix {tokens}/").await;
    for text in [audit, stored, node.secured.cluster.nodes()[0].log()] {
        assert!(!text.contains(OLD), "{text}");
    }

    node.secured.cluster.node(1).kill().await;
    node.secured.start_all().await;
    node.await_s3_answer(OLD, ACCEPTED).await;
    assert!(node.log_in_to_kafka(NEW).await.is_none());
    cli.expect(0, format!("token rotate app --keep 1h {new}").as_str()).await;
    for secret in [OLD, NEW] {
        node.await_s3_answer(secret, ACCEPTED).await;
        assert!(node.log_in_to_kafka(secret).await.is_some());
    }
    assert!(cli.expect(0, "token rotate app").await.all_text().contains("stays valid"));
    node.await_s3_answer(OLD, "SignatureDoesNotMatch").await;
    node.await_s3_answer(NEW, ACCEPTED).await;
    let mut connection = node.log_in_to_kafka(NEW).await.expect("the login is inherited");
    let other = folder.path("other");
    std::fs::write(&other, format!("KAFKA_USERNAME=other\nKAFKA_PASSWORD={NEW}\n"))
        .expect("the folder is writable");
    let replacing = cli.run(format!("token rotate app --kafka-login-from {other}").as_str()).await;
    replacing.expect(2, &[&format!("ends the login kafka:{ID}"), "--yes"]);
    cli.expect(0, "token rotate app --drop-s3-key --drop-kafka-login").await;
    node.await_s3_answer(NEW, "InvalidAccessKeyId").await;
    assert_eq!(connection.next_frame().await, None);

    let cli = restored.secured.cli();
    cli.expect(0, format!("restore {backup} --yes").as_str()).await;
    cli.expect(0, "cluster take-over --yes").await;
    restored.await_s3_answer(OLD, "has no signing key").await;
    assert!(restored.log_in_to_kafka(OLD).await.is_none());
    cli.expect(0, format!("restore {backup} --space flotilla-signing --recovery-key {recovery}").as_str())
        .await;
    restored.await_s3_answer(OLD, ACCEPTED).await;
    assert!(restored.log_in_to_kafka(OLD).await.is_some());
}

/// Of the requests that choose one id at the same time, one creates a token. Its revocation frees the id.
#[tokio::test(flavor = "multi_thread")]
async fn an_id_belongs_to_one_token() {
    let node = LoginNode::start().await;
    let describe =
        |name: &str| json!({"name": name, "role": "write", "logins": {"s3": {"id": ID, "secret": OLD}}});
    let bodies = ["a", "b", "c", "d", "e", "f"].map(|name| describe(name).to_string());
    let api = node.secured.api(1);
    join_all(bodies.iter().map(|body| api.send("POST /v1/tokens", body.as_str()))).await;
    let list = node.secured.admin_json(1, "GET /v1/tokens", "").await;
    let owners = Vec::from_iter(list["logins"].as_object().expect("one succeeded").keys());
    assert_eq!(owners.len(), 1, "{list}");
    node.await_s3_answer(OLD, ACCEPTED).await;
    node.secured.cli().expect(0, format!("token revoke {}", owners[0]).as_str()).await;
    node.await_s3_answer(OLD, "InvalidAccessKeyId").await;
    node.secured.create_token(describe("next")).await;
    node.await_s3_answer(OLD, ACCEPTED).await;
}

/// `token first` creates the file that `FLOTILLA_TOKEN_FILE` already names.
#[tokio::test]
async fn the_first_token_needs_no_token_file() {
    let folder = ScratchDir::new();
    let file = folder.path("first-token");
    let output = flotilla()
        .env("FLOTILLA_TOKEN_FILE", &file)
        .args(["token", "first", "--to", file.as_str()])
        .output()
        .await
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    assert!(std::fs::read_to_string(file).unwrap().starts_with("fl_first_"));
}
