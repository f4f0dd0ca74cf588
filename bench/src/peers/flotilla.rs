//! flotilla, by the Rust client and over HTTP.

use super::connector::Connector;
use super::http::{HttpApiDialect, HttpEndpoint};
use super::security::{self, SecurityFiles};
use super::store::{NativeClient, SystemClients};
use crate::cluster::{LocalCluster, NODES, worker_threads};
use crate::servers::{START_TIME, ServerProcesses};
use anyhow::{Context, Result};
use client::{Config, GroupId};
use std::path::Path;

/// The group that holds the keys: a new cluster has one besides the controller.
const GROUP: GroupId = GroupId(1);

/// The nodes, as they were started.
#[derive(Debug)]
pub(super) struct FlotillaCluster {
    pub(super) nodes: LocalCluster,
    /// The addresses of the service, if one was asked for.
    pub(super) service_addresses: Vec<String>,
    /// The clients' token, where the nodes require one.
    pub(super) token: Option<String>,
    /// Without the token, which each protocol sends in its own way.
    pub(super) connector: Connector,
}

impl FlotillaCluster {
    /// Starts the nodes, and waits until they serve clients.
    pub(super) async fn start(
        servers: &mut ServerProcesses,
        executable: &Path,
        service: Option<&str>,
        security: Option<&SecurityFiles>,
    ) -> Result<Self> {
        let settings = security.map(SecurityFiles::flotilla_settings).unwrap_or_default();
        let mut nodes = LocalCluster::new(executable, &servers.dir, &settings)?;
        let service_addresses = service.map(|service| nodes.enable(service)).unwrap_or_default();
        nodes.spawn(servers)?;
        let (token, connector) = match security {
            Some(files) => (Some(files.log_in(&mut nodes, servers).await?), files.connector()?),
            None => (None, Connector::default()),
        };
        nodes.wait_until_ready(servers, START_TIME).await?;
        Ok(Self { nodes, service_addresses, token, connector })
    }

    /// One client for all workers, as in an application, so that concurrent requests are batched.
    pub(super) async fn connect(&self) -> Result<SystemClients> {
        let client = self.nodes.connect(Config::default()).await?;
        let cluster = client.cluster().await?;
        let leader = cluster
            .group(GROUP)
            .and_then(|group| group.leader)
            .context("the group of the keys has no leader")?;
        let leader = cluster.nodes.iter().find(|node| node.id == leader).context("the leader is unknown")?;
        let connector = match &self.token {
            Some(token) => self.connector.with_token(&format!("Bearer {token}"))?,
            None => self.connector.clone(),
        };
        let about = format!(
            "{}, {NODES} nodes, default settings but worker_threads={}; its Rust client, one for all; HTTP: the leader{}",
            env!("CARGO_PKG_VERSION"),
            worker_threads(),
            security::describe(&connector)
        );
        Ok(SystemClients {
            http: Some(HttpEndpoint {
                dialect: HttpApiDialect::Flotilla,
                address: leader.http.clone(),
                connector,
            }),
            natives: vec![NativeClient::Flotilla(client)],
            about,
        })
    }
}
