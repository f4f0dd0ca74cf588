//! A cluster of processes, with its directory, its ports and its members' configuration.

use crate::{Node, Ports, Program, eventually};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

/// The configuration of a test cluster.
#[derive(Clone, Debug)]
pub struct Shape {
    /// How many nodes.
    pub nodes: u16,
    /// How many data groups.
    pub groups: u32,
    /// Any settings, as `field=value`, the same on every node.
    pub settings: Vec<String>,
    /// A configuration file for all nodes; `settings` override it.
    pub file: Option<PathBuf>,
    /// The program that every node runs.
    pub program: Program,
}

impl Default for Shape {
    fn default() -> Self {
        Self { nodes: 3, groups: 1, settings: Vec::new(), file: None, program: Program::default() }
    }
}

impl Shape {
    /// With elections that take a quarter of the usual time: for tests that have many.
    #[must_use]
    pub fn with_fast_elections(mut self) -> Self {
        let settings =
            ["heartbeat_interval_ms=40", "election_timeout_ms_min=200", "election_timeout_ms_max=400"];
        self.settings.extend(settings.map(|setting| format!("raft.{setting}")));
        self
    }
}

/// Several nodes that know each other. Dropping it kills them and removes their data.
#[derive(Debug)]
pub struct Cluster {
    nodes: Vec<Node>,
    directory: TempDir,
    /// Each node's peer address.
    peers: BTreeMap<u64, String>,
    /// The settings of every node.
    settings: Vec<String>,
    program: Program,
}

impl Cluster {
    /// Starts the nodes and waits until all are ready.
    ///
    /// # Panics
    /// If they are not ready in time.
    pub async fn start(shape: Shape) -> Self {
        let mut cluster = Self::prepare(&shape);
        cluster.start_all().await;
        cluster
    }

    /// Starts nodes that find their data in a folder `n1`, `n2`, … each of `archive`, a tar file compressed by gzip.
    ///
    /// # Panics
    /// If it cannot be unpacked, or they are not ready in time.
    pub async fn restore(shape: Shape, archive: &Path) -> Self {
        let mut cluster = Self::prepare(&shape);
        cluster.unpack(archive);
        cluster.start_all().await;
        cluster
    }

    /// Gives nodes that have not started their data, as [`restore`](Self::restore) does.
    ///
    /// # Panics
    /// If the archive cannot be unpacked.
    pub fn unpack(&self, archive: &Path) {
        let mut tar = Command::new("tar");
        tar.arg("-xzf").arg(archive).arg("--no-same-owner").arg("-C").arg(self.directory());
        assert!(tar.status().expect("tar can be started").success(), "{} unpacks", archive.display());
    }

    /// The nodes, not started yet.
    ///
    /// # Panics
    /// If there is no temporary directory.
    pub fn prepare(shape: &Shape) -> Self {
        let directory =
            tempfile::Builder::new().prefix("flotilla-test-").tempdir().expect("a temporary directory");
        let ports = Ports::take(2 * shape.nodes);
        let (peer, http) = (|node: u16| ports.address(2 * node), |node: u16| ports.address(2 * node + 1));
        let member = |node| format!("{}={}/{}", node + 1, peer(node), http(node));
        let members: Vec<String> = (0..shape.nodes).map(member).collect();
        let nodes = (0..shape.nodes).map(|node| {
            let name = format!("n{}", node + 1);
            let data = directory.path().join(&name);
            let mut settings = vec![
                format!("node={}", node + 1),
                format!("data={}", data.display()),
                format!("peer_listen={}", peer(node)),
                format!("http_listen={}", http(node)),
                format!("groups={}", shape.groups),
                format!("members={}", members.join(",")),
            ];
            settings.extend(shape.settings.iter().cloned());
            let mut args: Vec<String> =
                settings.into_iter().flat_map(|setting| ["--set".into(), setting]).collect();
            args.extend(shape.file.iter().flat_map(|file| ["--config".into(), file.display().to_string()]));
            let log = directory.path().join(format!("{name}.log"));
            Node::new(u64::from(node) + 1, args, http(node), log).run_by(shape.program.clone())
        });
        let peers = (0..shape.nodes).map(|node| (u64::from(node) + 1, peer(node))).collect();
        let (settings, program) = (shape.settings.clone(), shape.program.clone());
        Self { nodes: nodes.collect(), directory, peers, settings, program }
    }

    /// Adds node `id`, which joins the others by asking `seeds`, in their order, and is not started yet.
    ///
    /// # Panics
    /// If there is such a node, or a seed is none.
    pub fn add(&mut self, id: u64, seeds: &[u64]) -> &mut Node {
        assert!(self.nodes.iter().all(|node| node.id() != id), "n{id} is here already");
        let ports = Ports::take(2);
        let (peer, http) = (ports.address(0), ports.address(1));
        let name = format!("n{id}");
        let data = self.directory.path().join(&name);
        let seeds: Vec<&str> = seeds.iter().map(|seed| self.peers[seed].as_str()).collect();
        let flags = ["--join", &seeds.join(","), "--node", &id.to_string(), "--peer-listen", &peer];
        let mut args: Vec<String> = flags.iter().map(|flag| (*flag).to_owned()).collect();
        args.extend(["--http-listen".to_owned(), http.clone()]);
        args.extend(["--data".to_owned(), data.display().to_string()]);
        args.extend(self.settings.iter().flat_map(|setting| ["--set".to_owned(), setting.clone()]));
        self.peers.insert(id, peer);
        let log = self.directory.path().join(format!("{name}.log"));
        self.nodes.push(Node::new(id, args, http, log).run_by(self.program.clone()));
        self.node(id)
    }

    /// Adds node `id` and waits until it has joined.
    ///
    /// # Panics
    /// As [`add`](Self::add), or if it is not ready in time.
    pub async fn join(&mut self, id: u64, seeds: &[u64]) {
        let node = self.add(id, seeds);
        node.start();
        node.ready().await;
    }

    /// Removes node `id` from the harness so that it is not started again, and kills it if it is running.
    ///
    /// # Panics
    /// If there is none.
    pub fn take(&mut self, id: u64) -> Node {
        let at = self.nodes.iter().position(|node| node.id() == id).expect("a node of this cluster");
        self.nodes.remove(at)
    }

    /// Removes all data of node `id`, as if its disk had been replaced.
    ///
    /// # Panics
    /// If it runs, or its data cannot be removed.
    pub fn wipe(&mut self, id: u64) {
        assert!(!self.node(id).is_running(), "a disk is replaced while its node is down");
        let data = self.directory.path().join(format!("n{id}"));
        std::fs::remove_dir_all(data).expect("a directory of the test's own");
    }

    /// Gives the stopped initial members `moved` new ports, and rewrites `members` for every node's next start.
    ///
    /// # Panics
    /// If one of them runs.
    pub fn change_addresses(&mut self, moved: &[u64]) {
        for &id in moved {
            let (ports, node) = (Ports::take(2), self.node(id));
            assert!(!node.is_running(), "a node moves while it is down");
            node.set(&format!("peer_listen={}", ports.address(0)));
            node.set_http(ports.address(1));
            self.peers.insert(id, ports.address(0));
        }
        let member = |node: &Node| format!("{}={}/{}", node.id(), self.peers[&node.id()], node.http());
        let members = format!("members={}", Vec::from_iter(self.nodes.iter().map(member)).join(","));
        self.nodes.iter_mut().for_each(|node| node.set(&members));
    }

    /// Copies all data of node `id`, as a backup does, in the place of an earlier copy.
    ///
    /// # Panics
    /// If it runs, or its data cannot be copied.
    pub fn back_up(&mut self, id: u64) {
        assert!(!self.node(id).is_running(), "a directory is copied while its node is down");
        self.copy(&format!("n{id}"), &format!("n{id}.backup"));
    }

    /// Puts the copy of node `id`'s data in the place of what is there.
    ///
    /// # Panics
    /// If it runs, or there is no copy.
    pub fn put_back(&mut self, id: u64) {
        self.wipe(id);
        self.copy(&format!("n{id}.backup"), &format!("n{id}"));
    }

    fn copy(&self, from: &str, to: &str) {
        let [from, to] = [from, to].map(|name| self.directory.path().join(name));
        if to.exists() {
            std::fs::remove_dir_all(&to).expect("a directory of the test's own");
        }
        let copied = std::process::Command::new("cp").arg("-a").args([from, to]).status();
        assert!(copied.expect("cp can be started").success(), "a directory of the test's own");
    }

    /// The peer address of node `id`.
    ///
    /// # Panics
    /// If there is none.
    pub fn peer(&self, id: u64) -> &str {
        &self.peers[&id]
    }

    /// The directory that holds the nodes' data and logs, for whatever else a test needs there.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// All nodes' HTTP addresses, running or not.
    pub fn seeds(&self) -> Vec<String> {
        self.nodes.iter().map(|node| node.http().to_owned()).collect()
    }

    /// The nodes, in the order of their ids.
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The node called `id`.
    ///
    /// # Panics
    /// If there is none.
    pub fn node(&mut self, id: u64) -> &mut Node {
        self.nodes.iter_mut().find(|node| node.id() == id).expect("a node of this cluster")
    }

    /// Starts the nodes that do not run, and waits until all are ready.
    ///
    /// # Panics
    /// If they are not ready in time.
    pub async fn start_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| !node.is_running()) {
            node.start();
        }
        for node in &mut self.nodes {
            node.ready().await;
        }
    }

    /// SIGKILL to all of them, and waits until they are gone. All get the signal before any is waited for.
    pub async fn kill_all(&mut self) {
        for node in self.nodes.iter_mut().filter(|node| node.is_running()) {
            node.begin_kill();
        }
        for node in self.nodes.iter_mut().filter(|node| node.is_running()) {
            node.ended().await;
        }
    }

    /// Waits until the running nodes agree on the leader of group `group`, and returns its id.
    ///
    /// # Panics
    /// If they do not agree in time.
    pub async fn leader(&self, group: u64) -> u64 {
        eventually(&format!("the nodes agree on a leader of g{group}"), || self.agreed_leader(group)).await
    }

    /// Kills the node that leads group `group` at this moment, and returns its id; the others elect another.
    ///
    /// # Panics
    /// If they do not agree on one in time.
    pub async fn kill_leader(&mut self, group: u64) -> u64 {
        let leader = self.leader(group).await;
        self.node(leader).kill().await;
        leader
    }

    async fn agreed_leader(&self, group: u64) -> Option<u64> {
        let mut views = Vec::new();
        for node in self.nodes.iter().filter(|node| node.is_running()) {
            let status = node.get_json("/v1/status").await?;
            let replica = status["groups"].as_array()?.iter().find(|replica| replica["id"] == group)?.clone();
            views.push((node.id(), replica));
        }
        let (_, first) = views.first()?;
        let (leader, term) = (first["leader"].as_u64()?, &first["term"]);
        let agree = views.iter().all(|(_, view)| view["leader"] == leader && view["term"] == *term);
        let leads = views.iter().any(|(node, view)| *node == leader && view["role"] == "leader");
        (agree && leads).then_some(leader)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut err = std::io::stderr().lock();
            for node in &self.nodes {
                // A second panic would hide the first; a log that cannot be shown is the smaller loss.
                if writeln!(err, "--- the end of n{}'s log:\n{}", node.id(), node.log_end()).is_err() {
                    break;
                }
            }
        }
    }
}
