//! One cluster of the random operator, and its command line.

use super::plan::ClusterLayout;
use crate::support::{Api, NodeExt, RunExt, flotilla, output, until, until_some};
use client::ClusterTopology;
use serde_json::Value;
use std::collections::BTreeMap;
use std::time::Duration;
use tests::{Cluster, Node, Run, Shape};
use tokio::time::timeout;

pub struct Site {
    pub cluster: Cluster,
    /// For the shards of keys, which never change.
    pub topology: ClusterTopology,
    /// The safeguard that commands lack.
    pub mutation: Option<&'static str>,
    layout: ClusterLayout,
    last_id: u64,
    /// By node id.
    redis_addresses: BTreeMap<u64, String>,
}

impl Site {
    pub async fn found(layout: ClusterLayout, mutation: Option<&'static str>) -> Self {
        let settings = vec![
            format!("shards={}", layout.shards),
            format!("replicas={}", layout.replicas()),
            "spread_groups=false".to_owned(),
            "services.files.enabled=true".to_owned(),
            "services.topics.enabled=true".to_owned(),
        ];
        let shape = Shape {
            nodes: layout.founders as u16,
            groups: layout.groups as u32,
            settings,
            ..Shape::default()
        };
        let mut cluster = Cluster::prepare(&shape);
        let redis_addresses =
            (1..=layout.founders).map(|id| (id, cluster.node(id).enable("redis"))).collect();
        cluster.start_all().await;
        let topology = cluster.connect().await.cluster().await.expect("the cluster is ready");
        let mut site =
            Self { cluster, topology, mutation, layout, last_id: layout.founders, redis_addresses };
        site.complete("shard balancer off").await;
        site.grow().await;
        site
    }

    /// Adds the nodes that the layout lacks, and waits until each has its replicas.
    pub async fn grow(&mut self) {
        for _ in self.ids().len() as u64..self.layout.nodes {
            self.last_id += 1;
            let seeds = self.ids();
            let node = self.cluster.add(self.last_id, &seeds);
            self.redis_addresses.insert(self.last_id, node.enable("redis"));
            node.start_and_wait().await;
        }
        let (site, replicas) = (&*self, self.layout.replicas());
        until("the replicas are placed", async || {
            let map = site.map().await;
            let groups = list(&map["groups"]);
            let is_whole =
                |it: &Value| it["voters"] == it["replicas"] && list(&it["voters"]).len() == replicas;
            let has_data = |id: u64| groups.iter().any(|it| list(&it["voters"]).contains(&Value::from(id)));
            groups.iter().chain([&map["controller"]]).all(is_whole) && site.ids().into_iter().all(has_data)
        })
        .await;
    }

    pub fn ids(&self) -> Vec<u64> {
        self.cluster.nodes().iter().map(Node::id).collect()
    }

    /// That of a running node.
    pub fn address(&self) -> String {
        self.cluster.nodes().iter().find(|node| node.is_running()).expect("a node runs").http().to_owned()
    }

    pub fn redis_address(&self) -> &str {
        &self.redis_addresses[&self.ids()[0]]
    }

    pub fn api(&self) -> Api {
        Api::new(&self.address())
    }

    /// A new cluster's map lacks the controller until its leader has reported.
    pub async fn map(&self) -> Value {
        until_some("the map has the controller", async || {
            self.cluster.map().await.filter(|map| map["controller"].is_object())
        })
        .await
    }

    /// Waits until every replica has applied what any has applied so far.
    pub async fn catch_up(&self) {
        let targets = self.applied_indexes().await;
        until("the replicas have caught up", async || {
            let applied = self.applied_indexes().await;
            applied
                .iter()
                .all(|(group, index)| targets.iter().all(|(other, target)| group != other || index >= target))
        })
        .await;
    }

    pub fn command(&self, line: &str) -> tokio::process::Command {
        println!("    flotilla {line}");
        let mut command = flotilla();
        command.args(line.split_whitespace()).env("FLOTILLA_NODES", self.cluster.seeds().join(","));
        command.envs(self.mutation.map(|name| ("TEST_MUTATION", name)));
        command
    }

    pub async fn run(&self, line: &str) -> Run {
        let run = output(&mut self.command(line)).await;
        if !run.status.success() {
            println!("      {}: {}", run.status, run.stderr.lines().next_back().unwrap_or_default());
        }
        run
    }

    /// With a time, runs a command and kills it then, unless it has ended.
    pub async fn run_and_kill(&self, line: &str, kill_after: Option<Duration>) {
        if let Some(time) = kill_after
            && timeout(time, self.run(line)).await.is_err()
        {
            println!("      killed");
        }
    }

    /// Repeats a command until it succeeds, or says that an earlier run has.
    pub async fn complete(&self, line: &str) {
        until(line, async || {
            let run = self.run(line).await;
            run.status.success()
                || ["was given up before", "the cluster holds keys"]
                    .iter()
                    .any(|it| run.all_text().contains(it))
        })
        .await;
    }

    /// Each replica's group and applied index.
    async fn applied_indexes(&self) -> Vec<(Option<u64>, Option<u64>)> {
        let mut indexes = Vec::new();
        for node in self.cluster.nodes() {
            let status = until_some("a node reports its status", || node.get_json("/v1/status")).await;
            indexes.extend(
                list(&status["groups"]).iter().map(|it| (it["id"].as_u64(), it["applied_index"].as_u64())),
            );
        }
        indexes
    }
}

#[track_caller]
pub fn list(array: &Value) -> &[Value] {
    array.as_array().expect("a list")
}
