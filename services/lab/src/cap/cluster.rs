//! Requests to single nodes of a `flotilla dev`. The Rust client would turn to another node, and so hide the partition.

use client::{ClusterTopology, Http, TopologyNode};
use common::sort::SortIndirect;
use reqwest::header::ACCEPT;
use reqwest::{Method, StatusCode};
use service_cli::Failure;
use service_cli::escape::escape_line;
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

/// How much longer than its own timeout a node may take to answer.
const ANSWER_GRACE: Duration = Duration::from_secs(5);

/// The timeout of a request that should succeed. It covers an election.
pub(super) const PATIENT_TIMEOUT: Duration = Duration::from_secs(10);

/// A node's answer to a request for the key.
pub(super) enum KeyReply {
    /// With the body; `None` if the key does not exist.
    Done(Option<String>),
    /// An error with its code, or no answer.
    Failed { why: String, is_outcome_unknown: bool },
}

/// The two sides of the partition, and the key that clients use on both.
pub(super) struct DevCluster {
    http: Http,
    /// A key of this run alone.
    pub(super) key: String,
    pub(super) nodes: Vec<TopologyNode>,
    /// The leader of the key's group, if it has one.
    pub(super) majority: TopologyNode,
    /// A follower of that group, so that the other side needs no election.
    pub(super) minority: TopologyNode,
}

impl DevCluster {
    pub(super) fn new(http: Http, topology: &ClusterTopology) -> Result<Self, Failure> {
        let key = format!("lab/cap/{:08x}", RandomState::new().hash_one(0) as u32);
        let group = topology.group(topology.group_of(topology.shard_of(&key)));
        let holds_key = |node: &&TopologyNode| group.is_some_and(|group| group.replicas.contains(&node.id));
        let mut replicas = Vec::from_iter(topology.nodes.iter().filter(holds_key).cloned());
        replicas.sort_indirect_by_key(|node| group.and_then(|group| group.leader) != Some(node.id));
        let [majority, _, .., minority] = &replicas[..] else {
            let why = "a partition with a majority takes three nodes; start `flotilla dev` without --nodes";
            return Err(Failure::Failed(why.to_owned()));
        };
        Ok(Self {
            http,
            key,
            nodes: topology.nodes.clone(),
            majority: majority.clone(),
            minority: minority.clone(),
        })
    }

    /// Presses a button of the console for the minority's node: `cut-off` or `rejoin`.
    pub(super) async fn press(&self, button: &str) -> Result<(), Failure> {
        let request = self.http.request(Method::POST, &self.majority.http, "/console/play");
        let request = request
            .header(ACCEPT, "application/json")
            .body(format!("node={}&do={button}", self.minority.id.0));
        let failed = |why: String| {
            Failure::Failed(format!("the console's \"{button}\" failed for {}: {why}", self.minority.id))
        };
        let response =
            request.timeout(PATIENT_TIMEOUT).send().await.map_err(|error| failed(error.to_string()))?;
        match response.status() {
            StatusCode::NO_CONTENT => Ok(()),
            StatusCode::NOT_FOUND | StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN => Err(Failure::Failed(
                "this cluster cannot be partitioned: start `flotilla dev`, with the service console if you use --only".to_owned(),
            )),
            _ => Err(failed(problem_field(&response.text().await.unwrap_or_default(), "detail"))),
        }
    }

    pub(super) async fn get(&self, node: &TopologyNode, consistency: &str, timeout: Duration) -> KeyReply {
        self.send(node, Method::GET, &format!("&consistency={consistency}"), "", timeout).await
    }

    pub(super) async fn put(&self, node: &TopologyNode, value: &str, timeout: Duration) -> KeyReply {
        self.send(node, Method::PUT, "", value, timeout).await
    }

    pub(super) async fn delete(&self) -> KeyReply {
        self.send(&self.majority, Method::DELETE, "", "", PATIENT_TIMEOUT).await
    }

    async fn send(
        &self,
        node: &TopologyNode,
        method: Method,
        query: &str,
        body: &str,
        timeout: Duration,
    ) -> KeyReply {
        let path = format!("/v1/kv/{}?timeout={}{query}", self.key, timeout.as_millis());
        let request = self
            .http
            .request(method, &node.http, &path)
            .body(body.to_owned())
            .timeout(timeout + ANSWER_GRACE);
        let answer = async {
            let response = request.send().await?;
            Ok::<_, reqwest::Error>((response.status(), response.text().await?))
        };
        match answer.await {
            Ok((status, body)) if status.is_success() => KeyReply::Done(Some(body)),
            Ok((StatusCode::NOT_FOUND, _)) => KeyReply::Done(None),
            Ok((status, body)) => KeyReply::Failed {
                why: format!("{} {}", status.as_u16(), problem_field(&body, "code")),
                is_outcome_unknown: problem_field(&body, "outcome") != "none",
            },
            Err(error) => {
                KeyReply::Failed { why: "no answer".to_owned(), is_outcome_unknown: !error.is_connect() }
            }
        }
    }
}

/// A field of an error's body; empty if it has none.
fn problem_field(body: &str, name: &str) -> String {
    let problem: serde_json::Value = serde_json::from_str(body).unwrap_or_default();
    escape_line(problem[name].as_str().unwrap_or_default())
}
