//! Three local flotilla processes with default settings, apart from overrides and their share of the CPUs. Their addresses
//! and data directories persist across restarts.

use crate::connection::{build_http_client, connect_with};
use crate::ports;
use crate::servers::{START_TIME, ServerCommand, ServerProcesses};
use anyhow::{Context, Result};
use client::{Client, Config, Credentials};
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The number of nodes; each holds a replica of every group.
pub(crate) const NODES: usize = 3;

/// The hint for a missing executable, which is this program unless another was given.
const ADVICE: &str = "was it moved or replaced meanwhile?";

/// The nodes as most recently started.
#[derive(Debug)]
pub(crate) struct LocalCluster {
    executable: PathBuf,
    /// The credentials that clients present; none by default.
    pub(crate) credentials: Credentials,
    /// Each node's command-line arguments.
    arguments: Vec<Vec<OsString>>,
    /// The nodes' HTTP addresses, as `host:port`.
    pub(crate) http: Vec<String>,
    pub(crate) pids: Vec<u32>,
    /// A free address for each node, for one service.
    service_addresses: Vec<String>,
    is_founded: AtomicBool,
}

/// Each node's share of this machine's processors, at least one.
pub(crate) fn worker_threads() -> usize {
    std::thread::available_parallelism().map_or(1, |processors| (processors.get() / NODES).max(1))
}

impl LocalCluster {
    /// Starts a new cluster that keeps its data in `dir`, with `settings` as `field=value`, and waits until each node is
    /// ready.
    ///
    /// # Errors
    /// No ports are free, the program is missing, or a node exited or was not ready in time.
    pub(crate) async fn start(
        servers: &mut ServerProcesses,
        executable: &Path,
        dir: &Path,
        settings: &[String],
    ) -> Result<Self> {
        let mut cluster = Self::new(executable, dir, settings)?;
        cluster.spawn(servers)?;
        cluster.wait_until_ready(servers, START_TIME).await?;
        Ok(cluster)
    }

    /// Configures the cluster without starting it.
    ///
    /// # Errors
    /// There are no free ports.
    pub(crate) fn new(executable: &Path, dir: &Path, settings: &[String]) -> Result<Self> {
        let share = format!("worker_threads={}", worker_threads());
        let ports: [u16; 3 * NODES] = ports::find_free_ports()?;
        let address = |port: &u16| format!("127.0.0.1:{port}");
        let [peers, http, service_addresses] =
            [0, 1, 2].map(|kind| Vec::from_iter(ports[kind * NODES..][..NODES].iter().map(address)));
        let nodes = peers.iter().zip(&http).zip(1..);
        let members: Vec<String> =
            nodes.clone().map(|((peer, http), node)| format!("{node}={peer}/{http}")).collect();
        let members = members.join(",");
        let of = |((peer, http), node): ((&String, &String), usize)| {
            let (node, data) = (node.to_string(), dir.join(format!("flotilla-{node}")));
            let text = ["server", "--node", &node, "--members", &members, "--peer-listen", peer];
            let mut arguments: Vec<OsString> = text.map(Into::into).into();
            arguments.extend([OsString::from("--http-listen"), http.into(), "--data".into(), data.into()]);
            let settings = std::iter::once(&share).chain(settings);
            arguments.extend(settings.flat_map(|setting| [OsString::from("--set"), setting.into()]));
            arguments
        };
        let arguments = nodes.map(of).collect();
        let (executable, credentials) = (executable.to_owned(), Credentials::default());
        Ok(Self {
            executable,
            credentials,
            arguments,
            http,
            pids: Vec::new(),
            service_addresses,
            is_founded: AtomicBool::new(false),
        })
    }

    /// Runs one service from the next start on, and returns its addresses.
    pub(crate) fn enable(&mut self, service: &str) -> Vec<String> {
        for (arguments, address) in self.arguments.iter_mut().zip(&self.service_addresses) {
            let settings = ["enabled=true".to_owned(), format!("listen={address}")];
            arguments.extend(settings.map(|setting| format!("--set=services.{service}.{setting}").into()));
        }
        self.service_addresses.clone()
    }

    /// Adds a configuration file for the next start of a node, indexed from 0.
    pub(crate) fn add_config_file(&mut self, node: usize, file: &Path) {
        self.arguments[node].extend([OsString::from("--config"), file.into()]);
    }

    /// Starts the nodes' processes, for the first time or again after all have ended.
    ///
    /// # Errors
    /// There is no such program, or it cannot be started.
    pub(crate) fn spawn(&mut self, servers: &mut ServerProcesses) -> Result<()> {
        self.pids.clear();
        for node in 0..NODES {
            self.pids.push(self.spawn_node(node, servers)?);
        }
        Ok(())
    }

    fn spawn_node(&self, node: usize, servers: &mut ServerProcesses) -> Result<u32> {
        let name = format!("flotilla node {}", node + 1);
        let (path, arguments) = (self.executable.as_path(), self.arguments[node].clone());
        servers.start(ServerCommand { name, path, arguments, advice: ADVICE })
    }

    /// Restarts the nodes one at a time, waiting until each is ready. Switches to `executable` if it is given.
    ///
    /// # Errors
    /// A node did not stop cleanly or was not ready in time.
    pub(crate) async fn rolling_restart(
        &mut self,
        servers: &mut ServerProcesses,
        executable: Option<&Path>,
    ) -> Result<()> {
        if let Some(executable) = executable {
            self.executable = executable.to_owned();
        }
        for node in 0..NODES {
            servers.stop(self.pids[node]).await?;
            self.pids[node] = self.spawn_node(node, servers)?;
            let ready = self.wait_for_nodes(&self.http[node..=node], servers, START_TIME).await;
            ready.with_context(|| format!("node {} was started again", node + 1))?;
        }
        Ok(())
    }

    /// Founds the cluster unless it exists, and waits until each node is ready.
    ///
    /// # Errors
    /// A node exited or was not ready in time.
    pub(crate) async fn wait_until_ready(&self, servers: &mut ServerProcesses, time: Duration) -> Result<()> {
        if !self.is_founded.load(Ordering::Relaxed) {
            let http = self.http_client()?;
            let url = self.credentials.url(&self.http[0], "/v1/cluster/founding?confirm=true&timeout=900");
            let found = async || {
                let response = http.post(&url).send().await?;
                // An earlier release lacks the route, and founds its cluster by itself.
                if response.status() != reqwest::StatusCode::NOT_FOUND {
                    response.error_for_status()?;
                }
                Ok(())
            };
            servers.poll_until("flotilla's cluster is founded", time, found).await?;
            self.is_founded.store(true, Ordering::Relaxed);
        }
        self.wait_for_nodes(&self.http, servers, time).await
    }

    async fn wait_for_nodes(
        &self,
        nodes: &[String],
        servers: &mut ServerProcesses,
        time: Duration,
    ) -> Result<()> {
        self.poll_nodes("flotilla's nodes are ready", "/readyz", nodes, servers, time).await
    }

    /// Waits until each node accepts the credentials: a ready node may not have loaded a token yet.
    ///
    /// # Errors
    /// A node exited or did not accept them in time.
    pub(crate) async fn wait_until_authorized(&self, servers: &mut ServerProcesses) -> Result<()> {
        self.poll_nodes("flotilla's nodes accept the token", "/v1/status", &self.http, servers, START_TIME)
            .await
    }

    async fn poll_nodes(
        &self,
        what: &str,
        path: &str,
        nodes: &[String],
        servers: &mut ServerProcesses,
        time: Duration,
    ) -> Result<()> {
        let pages = self.http_client()?;
        let succeeds = async || {
            for node in nodes {
                let answer = pages.get(self.credentials.url(node, path)).send().await?;
                answer.error_for_status()?;
            }
            Ok(())
        };
        servers.poll_until(what, time, succeeds).await
    }

    /// A client of the nodes, with its own connections.
    pub(crate) async fn connect(&self, config: Config) -> Result<Client> {
        connect_with(&self.http, self.credentials.clone(), config).await
    }

    /// An HTTP client for the nodes, with its own connections.
    ///
    /// # Errors
    /// The HTTP client cannot be built.
    pub(crate) fn http_client(&self) -> Result<reqwest::Client> {
        build_http_client(&self.credentials)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each node has its own data and addresses, all know of each other, and settings reach each.
    #[test]
    fn arguments() {
        let dir = Path::new("/data");
        let cluster =
            LocalCluster::new(Path::new("flotilla"), dir, &["groups=4".into()]).expect("free ports");
        let node_args: Vec<Vec<&str>> = cluster
            .arguments
            .iter()
            .map(|all| all.iter().map(|argument| argument.to_str().expect("text")).collect())
            .collect();
        for (arguments, node) in node_args.iter().zip(1..) {
            let after = |flag: &str| {
                let at = arguments.iter().position(|argument| *argument == flag).expect(flag);
                arguments[at + 1]
            };
            assert_eq!(after("--node"), node.to_string());
            assert_eq!(after("--data"), format!("/data/flotilla-{node}"));
            let settings: Vec<&str> =
                arguments.windows(2).filter(|two| two[0] == "--set").map(|two| two[1]).collect();
            assert_eq!(settings, [format!("worker_threads={}", worker_threads()).as_str(), "groups=4"]);
            assert_eq!(after("--members").split(',').count(), NODES);
            let own = format!("{node}={}/{}", after("--peer-listen"), after("--http-listen"));
            assert!(after("--members").contains(&own), "{own}");
            assert_eq!(after("--http-listen"), cluster.http[node - 1]);
        }
        assert_eq!((node_args.len(), cluster.pids.len()), (NODES, 0));
        let mut cluster = cluster;
        cluster.add_config_file(1, Path::new("/n2.toml"));
        let configured =
            |node: usize| cluster.arguments[node].ends_with(&["--config".into(), "/n2.toml".into()]);
        assert_eq!([0, 1, 2].map(configured), [false, true, false]);
    }
}
