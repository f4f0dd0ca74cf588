//! A cluster of processes, with its directory, its ports and its members' configuration.

use crate::{Member, Node, Ports, Program, TEST_TIMEOUT, eventually, rounds, run_tool};
use client::Client;
use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};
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

    /// With 16 shards outside the full rounds, unless a setting gives their number. Scans and watches visit every shard, which
    /// adds up in a long test.
    #[must_use]
    pub fn with_few_shards(mut self) -> Self {
        if !self.settings.iter().any(|setting| setting.starts_with("shards=")) {
            self.settings.extend(rounds(None, Some("shards=16".to_owned())));
        }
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
        let (archive, directory) = (archive.to_string_lossy(), self.directory().to_string_lossy());
        run_tool(&["tar", "-xzf", &archive, "--no-same-owner", "-C", &directory])
            .expect("the archive unpacks");
    }

    /// The nodes, not started yet.
    ///
    /// # Panics
    /// If there is no temporary directory.
    pub fn prepare(shape: &Shape) -> Self {
        let directory =
            tempfile::Builder::new().prefix("flotilla-test-").tempdir().expect("a temporary directory");
        let ports = Ports::take(2 * shape.nodes);
        let member = |index: u16| Member {
            id: u64::from(index) + 1,
            peer: ports.address(2 * index),
            http: ports.address(2 * index + 1),
        };
        let members: Vec<Member> = (0..shape.nodes).map(member).collect();
        let nodes = members.iter().map(|member| {
            let data = directory.path().join(format!("n{}", member.id));
            let settings = [format!("groups={}", shape.groups), Member::list(&members)];
            let mut args = member.flags(&data, settings.into_iter().chain(shape.settings.clone()));
            args.extend(shape.file.iter().flat_map(|file| ["--config".into(), file.display().to_string()]));
            Node::new(member.id, args, member.http.clone(), data.with_extension("log"))
                .run_by(shape.program.clone())
        });
        let peers = members.iter().map(|member| (member.id, member.peer.clone())).collect();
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
        let member = |node: &Node| Member {
            id: node.id(),
            peer: self.peer(node.id()).into(),
            http: node.http().into(),
        };
        let members = Member::list(&Vec::from_iter(self.nodes.iter().map(member)));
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
        run_tool(&["cp", "-a", &from.to_string_lossy(), &to.to_string_lossy()])
            .expect("a directory of the test's own");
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

    /// A new client of all nodes, whose calls may sit out an election and the end of a move.
    ///
    /// # Panics
    /// If no node answers in time.
    pub async fn connect(&self) -> Client {
        let client = Client::builder().seeds(self.seeds()).deadline(TEST_TIMEOUT).connect().await;
        client.expect("a cluster that is ready")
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
            views.push((node.id(), node.replica(group).await?));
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
