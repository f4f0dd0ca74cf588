//! Clients of Consul's HTTP and DNS interfaces.

use crate::support::{Api, Reply, RunExt, one_node, output, start_with_service};
use serde_json::Value;
use tests::Cluster;
use tokio::process::Command;

/// Paths are relative to `/v1/`.
pub struct ConsulClient(pub Api);

impl ConsulClient {
    pub fn new(address: &str) -> Self {
        Self(Api::new(address).below("/v1/"))
    }

    /// One node with the Consul endpoint.
    pub async fn start() -> (Cluster, Self) {
        let (cluster, ports) = start_with_service(one_node(), "consul").await;
        (cluster, Self::new(&ports.address(0)))
    }

    /// Consul's clients need not name a content type, so this one names none.
    pub async fn try_put(&self, path: &str, body: Value) -> Reply {
        self.0.send(&format!("PUT {path}"), body.to_string()).await
    }

    pub async fn put(&self, path: &str, body: Value) -> Value {
        self.try_put(path, body).await.expect(200).json_or_null()
    }

    pub async fn get(&self, path: &str) -> Value {
        self.0.get(path).await.expect(200).json()
    }

    pub async fn register(&self, service: Value) {
        self.put("agent/service/register", service).await;
    }

    /// Creates a session, and returns its id.
    pub async fn session(&self, body: Value) -> String {
        self.put("session/create", body).await["ID"].as_str().expect("an id").to_owned()
    }
}

/// The sorted lines that `dig` prints.
pub async fn dig(server: &str, question: &str) -> Vec<String> {
    let (host, port) = server.split_once(':').expect("an address");
    let arguments = format!("@{host} -p {port} +tries=1 +time=10 {question}");
    let printed = output(Command::new("dig").args(arguments.split(' '))).await.expect(0, &[]).text();
    let mut lines = Vec::from_iter(printed.lines().map(str::to_owned));
    lines.sort();
    lines
}
