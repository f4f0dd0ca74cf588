//! A cluster that requires tokens, and requests to it.

use reqwest::{Method, Response};
use serde_json::Value;
use tests::{Cluster, Shape, eventually, http, run};

/// The nodes, and the first admin's token.
pub struct SecuredCluster {
    pub cluster: Cluster,
    pub admin: String,
}

impl SecuredCluster {
    /// The nodes, not started yet.
    pub async fn prepare(shape: &Shape) -> Self {
        let mut cluster = Cluster::prepare(shape);
        let printed = run(["token", "first"]).await;
        let file = cluster.directory().join("first-token");
        std::fs::write(&file, &printed.stdout).expect("the test's directory can be written");
        for id in 1..=u64::from(shape.nodes) {
            cluster.node(id).set("access.tokens=required");
            cluster.node(id).set(&format!("access.first_token_file={}", file.display()));
        }
        Self { cluster, admin: String::from_utf8(printed.stdout).expect("text").trim().to_owned() }
    }

    /// Starts the nodes and waits until each knows the admin's token.
    pub async fn start(&mut self) {
        self.cluster.start_all().await;
        for node in self.cluster.nodes() {
            self.await_status(node.id(), &self.admin, "/v1/tokens", 200).await;
        }
    }

    /// Sends `line`, as in `GET /v1/status`, to node `id`.
    pub async fn request(&self, id: u64, token: &str, line: &str, body: &str) -> Response {
        let node = self.cluster.nodes().iter().find(|node| node.id() == id).expect("a node of the cluster");
        let (method, target) = line.split_once(' ').expect("a method and a target");
        let method = Method::from_bytes(method.as_bytes()).expect("a method");
        let request = http().request(method, format!("http://{}{target}", node.http()));
        request.bearer_auth(token).body(body.to_owned()).send().await.expect("answered")
    }

    /// Waits until node `id` answers `GET target` with `status`.
    pub async fn await_status(&self, id: u64, token: &str, target: &str, status: u16) {
        eventually(&format!("n{id} answers {target} with {status}"), async || {
            (self.request(id, token, &format!("GET {target}"), "").await.status() == status).then_some(())
        })
        .await;
    }

    /// What node `id` answers the admin; it must succeed.
    pub async fn admin_json(&self, id: u64, line: &str, body: &str) -> Value {
        let response = self.request(id, &self.admin, line, body).await;
        let (status, text) = (response.status(), response.text().await.expect("a whole answer"));
        assert!(status.is_success(), "{line}: {text}");
        serde_json::from_str(&text).expect("JSON")
    }

    /// Creates the token that `description` describes through node 1, and waits until that node accepts it.
    pub async fn create_token(&self, description: Value) -> String {
        let created = self.admin_json(1, "POST /v1/tokens", &description.to_string()).await;
        let token = created["token"].as_str().expect("a token").to_owned();
        self.await_status(1, &token, "/v1/cluster", 200).await;
        token
    }

    /// Waits for the first audit entry whose description contains `text`.
    pub async fn audit_entry(&self, text: &str) -> Value {
        eventually(&format!("the audit log has {text}"), async || {
            let audit = self.admin_json(1, "GET /v1/audit", "").await;
            let mut entries = audit["deeds"].as_array()?.iter();
            entries.find(|entry| entry["what"].as_str().is_some_and(|what| what.contains(text))).cloned()
        })
        .await
    }
}
