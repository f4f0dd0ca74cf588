//! A cluster that requires tokens, and requests to it.

use super::{Api, Cli, ClusterExt, NodeExt, RunExt, one_node, until};
use client::Client;
use serde_json::Value;
use tests::{Cluster, Ports, Shape, eventually, run};

/// Makes nodes that have not started require tokens. Returns the first token, which is also in the file `first-token`.
pub async fn require_tokens(cluster: &mut Cluster) -> String {
    let (printed, file) = (run(["token", "first"]).await.expect(0, &[]).text(), cluster.path("first-token"));
    std::fs::write(&file, &printed).expect("the test's directory can be written");
    for id in 1..=cluster.nodes().len() as u64 {
        cluster.node(id).set("access.tokens=required");
        cluster.node(id).set(&format!("access.first_token_file={file}"));
    }
    printed.trim().to_owned()
}

/// The nodes, and the first admin's token.
pub struct SecuredCluster {
    pub cluster: Cluster,
    pub admin: String,
}

impl SecuredCluster {
    /// The nodes, not started yet.
    pub async fn prepare(shape: &Shape) -> Self {
        let mut cluster = Cluster::prepare(shape);
        Self { admin: require_tokens(&mut cluster).await, cluster }
    }

    pub async fn start(shape: Shape) -> Self {
        let mut secured = Self::prepare(&shape).await;
        secured.start_all().await;
        secured
    }

    /// One node that runs every service and has the space `app`; and the services' names.
    pub async fn start_every_service() -> (Self, Vec<String>) {
        let sample = run(["server", "--sample-config"]).await.text();
        let (mut secured, mut services) = (Self::prepare(&one_node()).await, Vec::new());
        for section in sample.split("\n[services.").skip(1) {
            let (name, node) = (section.split_once(']').expect("a heading").0, secured.cluster.node(1));
            if name == "balancer" {
                let ports = Ports::take(2);
                node.enable_at(name, &format!("http={},tcp1={}", ports.address(0), ports.address(1)));
            } else if section.contains("\nlisten = ") {
                node.enable(name);
            } else {
                node.set(&format!("services.{name}.enabled=true"));
            }
            services.push(name.to_owned());
        }
        secured.start_all().await;
        secured.admin_json(1, "POST /v1/spaces", r#"{"name":"app"}"#).await;
        (secured, services)
    }

    /// Starts the nodes and waits until each knows the admin's token.
    pub async fn start_all(&mut self) {
        self.cluster.start_all().await;
        for node in self.cluster.nodes() {
            self.await_status(node.id(), &self.admin, "/v1/tokens", 200).await;
        }
    }

    /// Node `id`, for the admin.
    pub fn api(&self, id: u64) -> Api {
        self.api_as(id, &self.admin)
    }

    pub fn api_as(&self, id: u64, token: &str) -> Api {
        self.cluster.api(id).with_token(token)
    }

    /// The admin's command line.
    pub fn cli(&self) -> Cli {
        self.cluster.cli().with_token_file(&self.cluster.path("first-token"))
    }

    pub fn cli_as(&self, token: &str) -> Cli {
        let file = self.cluster.path(token.trim());
        std::fs::write(&file, token).expect("the test's directory can be written");
        self.cluster.cli().with_token_file(&file)
    }

    pub async fn client_as(&self, token: &str) -> Client {
        Client::builder()
            .seeds(self.cluster.seeds())
            .token(token)
            .connect()
            .await
            .expect("the cluster answers")
    }

    /// Waits until node `id` answers `GET target` with `status`.
    pub async fn await_status(&self, id: u64, token: &str, target: &str, status: u16) {
        let has_status = async || self.api_as(id, token).get(target).await.status == status;
        until(&format!("n{id} answers {target} with {status}"), has_status).await;
    }

    /// What node `id` answers the admin; it must succeed.
    pub async fn admin_json(&self, id: u64, line: &str, body: &str) -> Value {
        self.api(id).call(line, body).await.json()
    }

    /// Creates the token that `description` describes, and waits until every running node accepts it.
    pub async fn create_token(&self, description: Value) -> String {
        let created = self.admin_json(1, "POST /v1/tokens", &description.to_string()).await;
        let token = created["token"].as_str().expect("a token").to_owned();
        for node in self.cluster.nodes().iter().filter(|node| node.is_running()) {
            self.await_status(node.id(), &token, "/v1/cluster", 200).await;
        }
        token
    }

    /// The listeners in `/v1/services` of node 1, once each is open or has failed.
    pub async fn listeners(&self) -> Vec<Value> {
        eventually("all listeners are open or have failed", async || {
            let mut parts = self.admin_json(1, "GET /v1/services", "").await["parts"].as_array()?.clone();
            parts.retain(|part| part["kind"] == "door");
            parts.iter().all(|part| part["state"] == "running" || part["state"] == "failed").then_some(parts)
        })
        .await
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
