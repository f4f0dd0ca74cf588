//! Three nodes of etcd, or of flotilla's etcd endpoint. Requests go to the leader directly, over several connections.

use super::connector::Connector;
use super::etcd_client::EtcdClient;
use super::etcd_client::auth::{ROOT, USER};
use super::flotilla::FlotillaCluster;
use super::http::{HttpApiDialect, HttpEndpoint};
use super::security::{self, SecurityFiles};
use super::store::{CONNECTIONS, NativeClient, SystemClients};
use crate::cluster::{NODES, worker_threads};
use crate::ports;
use crate::servers::{START_TIME, ServerCommand, ServerProcesses};
use anyhow::{Context, Result};
use std::path::Path;

/// Large enough for the history of a long put run; by default etcd rejects writes beyond 2 GiB.
const QUOTA_BYTES: &str = "8589934592";

/// What to do where it is missing.
const ADVICE: &str = "install etcd 3.4 or newer (on Debian: etcd-server), name it with --etcd PATH, or leave it out with --vs redis";

/// The nodes, as they were started.
#[derive(Debug)]
pub(super) struct EtcdCluster {
    pub(super) pids: Vec<u32>,
    /// The client addresses, as `host:port`.
    clients: Vec<String>,
    /// How they differ from the defaults.
    settings: String,
    /// Without a token.
    connector: Connector,
    /// The password of both users, where the nodes require a login.
    password: Option<String>,
}

impl EtcdCluster {
    /// Starts the nodes, and waits until one leads.
    pub(super) async fn start(
        servers: &mut ServerProcesses,
        executable: &Path,
        security: Option<&SecurityFiles>,
    ) -> Result<Self> {
        let ports: [u16; 2 * NODES] = ports::find_free_ports()?;
        let (peers, clients) = ports.split_at(NODES);
        let scheme = if security.is_some() { "https" } else { "http" };
        let url = |port: &u16| format!("{scheme}://127.0.0.1:{port}");
        let member = |(index, port): (usize, &u16)| format!("etcd-{}={}", index + 1, url(port));
        let members: Vec<String> = peers.iter().enumerate().map(member).collect();
        let members = members.join(",");
        let mut pids = Vec::new();
        for (index, (peer, client)) in peers.iter().zip(clients).enumerate() {
            let name = format!("etcd-{}", index + 1);
            let (peer, client, data) = (url(peer), url(client), servers.dir.join(&name));
            let text = [
                ["--name", &name],
                ["--initial-cluster", &members],
                ["--initial-cluster-state", "new"],
                ["--initial-advertise-peer-urls", &peer],
                ["--listen-peer-urls", &peer],
                ["--advertise-client-urls", &client],
                ["--listen-client-urls", &client],
                ["--quota-backend-bytes", QUOTA_BYTES],
                ["--log-level", "warn"],
            ];
            let mut arguments: Vec<_> = text.concat().into_iter().map(Into::into).collect();
            arguments.extend(["--data-dir".into(), data.into()]);
            arguments.extend(security.into_iter().flat_map(SecurityFiles::etcd_flags).map(Into::into));
            pids.push(servers.start(ServerCommand { name, path: executable, arguments, advice: ADVICE })?);
        }
        let clients = clients.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let connector = security.map(SecurityFiles::connector).transpose()?.unwrap_or_default();
        let cluster = Self { pids, clients, settings: "a quota of 8 GiB".into(), connector, password: None };
        let cluster = cluster.wait_for_leader(servers).await?;
        if security.is_none() {
            return Ok(cluster);
        }
        let password = format!("{:032x}", rand::random::<u128>());
        let client = EtcdClient::connect(&cluster.clients[0], &cluster.connector).await?;
        client.enable_auth(&password).await.context("cannot enable etcd's users")?;
        Self { password: Some(password), ..cluster }.wait_for_leader(servers).await
    }

    /// Starts flotilla's nodes with the etcd endpoint.
    pub(super) async fn start_flotilla(
        servers: &mut ServerProcesses,
        executable: &Path,
        security: Option<&SecurityFiles>,
    ) -> Result<Self> {
        let FlotillaCluster { nodes, service_addresses: clients, token, connector } =
            FlotillaCluster::start(servers, executable, Some("etcd"), security).await?;
        let settings = format!("worker_threads={}", worker_threads());
        // A token is the password of any user.
        Self { pids: nodes.pids, clients, settings, connector, password: token }
            .wait_for_leader(servers)
            .await
    }

    async fn wait_for_leader(self, servers: &mut ServerProcesses) -> Result<Self> {
        servers.poll_until("etcd's API names a leader", START_TIME, async || self.leader().await).await?;
        Ok(self)
    }

    /// A connector with a new token of this user, if the nodes require one. etcd's tokens expire after five idle minutes.
    async fn log_in(&self, user: &str) -> Result<Connector> {
        let Some(password) = &self.password else { return Ok(self.connector.clone()) };
        let client = EtcdClient::connect(&self.clients[0], &self.connector).await?;
        self.connector.with_token(&client.authenticate(user, password).await?)
    }

    /// The leader's address and version.
    async fn leader(&self) -> Result<(&str, String)> {
        // Some versions of etcd show their status only to an admin.
        let (connector, mut leader) = (self.log_in(ROOT).await?, None);
        for address in &self.clients {
            if let Some(version) =
                EtcdClient::connect(address, &connector).await?.version_if_leading().await?
            {
                leader = Some((address.as_str(), version));
            }
        }
        leader.context("etcd has no leader")
    }

    pub(super) async fn connect(&self) -> Result<SystemClients> {
        let (leader, version) = self.leader().await?;
        let (connector, mut natives) = (self.log_in(USER).await?, Vec::new());
        for _ in 0..CONNECTIONS {
            natives.push(NativeClient::Etcd(EtcdClient::connect(leader, &connector).await?));
        }
        Ok(SystemClients {
            natives,
            about: format!(
                "{version}, {NODES} nodes, default settings but {}; gRPC over {CONNECTIONS} connections to the leader, linearizable reads; HTTP: the leader's JSON gateway{}",
                self.settings,
                security::describe(&connector)
            ),
            http: Some(HttpEndpoint { dialect: HttpApiDialect::Etcd, address: leader.to_owned(), connector }),
        })
    }
}
