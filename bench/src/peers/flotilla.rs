//! flotilla, by the Rust client and over HTTP.

use super::http::{HttpApiDialect, HttpEndpoint};
use super::store::{NativeClient, SystemClients};
use crate::cluster::{LocalCluster, NODES, worker_threads};
use anyhow::{Context, Result};
use client::{Config, GroupId};

/// The group that holds the keys: a new cluster has one besides the controller.
const GROUP: GroupId = GroupId(1);

/// One client for all workers, as in an application, so that concurrent requests are batched.
pub(super) async fn connect(cluster: &LocalCluster) -> Result<SystemClients> {
    let client = cluster.connect(Config::default()).await?;
    let cluster = client.cluster().await?;
    let leader =
        cluster.group(GROUP).and_then(|group| group.leader).context("the group of the keys has no leader")?;
    let leader = cluster.nodes.iter().find(|node| node.id == leader).context("the leader is unknown")?;
    Ok(SystemClients {
        http: Some(HttpEndpoint { dialect: HttpApiDialect::Flotilla, address: leader.http.clone() }),
        natives: vec![NativeClient::Flotilla(client)],
        about: format!(
            "{}, {NODES} nodes, default settings but worker_threads={}; its Rust client, one for all; HTTP: the leader",
            env!("CARGO_PKG_VERSION"),
            worker_threads()
        ),
    })
}
