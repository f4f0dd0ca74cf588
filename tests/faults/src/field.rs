//! Everything that faults are inflicted on, shared by the nemesis's tasks. A node belongs to one fault at a
//! time: the holder of its lock may do with its process and its disk as it likes, and leaves both in order.

use crate::admin::Admin;
use crate::capabilities::Capabilities;
use crate::network::{Namespaces, Network};
use crate::node::Node;
use crate::options::{NetworkChoice, Options};
use crate::schedule::{Kind, Victim};
use anyhow::{Context, Result, bail};
use std::collections::BTreeMap;
use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::{Arc, Mutex as StdMutex, PoisonError};
use std::time::Duration;
use tests::{Member, Process, Program, Shim, SmallDisks, poll};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::time::Instant;

/// Segments, snapshots and logs so small that each of a run's minutes has several of each, and room for a hundred values.
const SETTINGS: [&str; 6] = [
    "value_memory_bytes_max=2400",
    "insecure=true",
    "storage.segment_bytes=1048576",
    "storage.slack_bytes=1048576",
    "raft.snapshot_log_bytes_min=262144",
    "raft.log_bytes_kept=65536",
];

/// A node's own file system: several times what the workload needs.
const DISK_MIB: usize = 96;
const DISK_INODES: usize = 100_000;

/// How long the first members may take to be ready.
const READY: Duration = Duration::from_secs(60);

/// How often ended processes are looked for.
const WATCH: Duration = Duration::from_millis(300);

/// The field. Nodes are dropped before the network: processes end before their namespaces do.
#[derive(Debug)]
pub(crate) struct Field {
    /// By id from 1; the last is the spare, which is no member at first.
    nodes: Vec<Arc<Mutex<Node>>>,
    /// Held by the task that changes it.
    pub(crate) network: Arc<Mutex<Network>>,
    /// Held by the task that changes members, or groups.
    pub(crate) members: Arc<Mutex<()>>,
    pub(crate) groups: Arc<Mutex<()>>,
    pub(crate) admin: Admin,
    pub(crate) capabilities: Capabilities,
    pub(crate) founding_replicas: u32,
    network_description: String,
    log: Log,
}

/// What was done and found, for people: on stdout, and in a file.
#[derive(Debug)]
struct Log {
    started: Instant,
    file: StdMutex<File>,
    findings: StdMutex<Vec<String>>,
    counts: StdMutex<BTreeMap<&'static str, u64>>,
    longest_outage: StdMutex<Option<Duration>>,
}

impl Field {
    /// Makes network, disks and nodes that will run `binary`; nothing runs yet.
    pub(crate) async fn prepare(options: &Options, binary: &Path) -> Result<Self> {
        // A node on a disk of its own starts in another working directory.
        let (binary, folder) = (std::path::absolute(binary)?, std::path::absolute(&options.folder)?);
        let capabilities = Capabilities::find(&folder);
        let spare = options.nodes + 1;
        let needs_proxies = options.kinds.iter().any(|kind| Kind::PARTIAL.contains(kind));
        let network = match (options.network, capabilities.namespaces && !needs_proxies) {
            (NetworkChoice::Namespaces, _) if needs_proxies => bail!("these kinds of faults need proxies"),
            (NetworkChoice::Namespaces, false) => bail!("{}", capabilities.missing.join("; ")),
            (NetworkChoice::Namespaces | NetworkChoice::Auto, true) => {
                Network::Namespaces(Namespaces::make(spare)?)
            }
            (NetworkChoice::Proxies | NetworkChoice::Auto, _) => {
                Network::proxies(spare, options.seed).await?
            }
        };
        let admin = Admin::new((1..=spare).map(|node| network.member(node).http).collect());
        let mut nodes = Vec::new();
        for id in 1..=spare {
            nodes.push(Arc::new(Mutex::new(make_node(
                id,
                options,
                &binary,
                &folder,
                &network,
                &capabilities,
            )?)));
        }
        let file = File::create(folder.join("nemesis.log"))?;
        let log = Log {
            started: Instant::now(),
            file: StdMutex::new(file),
            findings: StdMutex::default(),
            counts: StdMutex::default(),
            longest_outage: StdMutex::default(),
        };
        Ok(Self {
            nodes,
            network_description: network.describe(),
            network: Arc::new(Mutex::new(network)),
            members: Arc::default(),
            groups: Arc::default(),
            admin,
            founding_replicas: options.replicas,
            capabilities,
            log,
        })
    }

    /// How the links are made.
    pub(crate) fn network_description(&self) -> &str {
        &self.network_description
    }

    /// The ids of the first members.
    pub(crate) fn first(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.nodes.len() as u64 - 1
    }

    /// The id of the node that joins and leaves.
    pub(crate) fn spare(&self) -> u64 {
        self.nodes.len() as u64
    }

    /// The first members' HTTP addresses.
    pub(crate) fn seeds(&self) -> Vec<String> {
        self.first().map(|id| self.admin.address(id).to_owned()).collect()
    }

    fn node(&self, id: u64) -> &Arc<Mutex<Node>> {
        &self.nodes[usize::try_from(id).expect("a handful of nodes") - 1]
    }

    /// A node, as soon as no other fault has it.
    pub(crate) async fn hold(&self, id: u64) -> OwnedMutexGuard<Node> {
        self.node(id).clone().lock_owned().await
    }

    /// A node, if no other fault has it.
    pub(crate) fn try_hold(&self, id: u64) -> Option<OwnedMutexGuard<Node>> {
        self.node(id).clone().try_lock_owned().ok()
    }

    /// The node that a victim names now.
    pub(crate) async fn resolve(&self, victim: Victim) -> u64 {
        match victim {
            Victim::Node(id) => id,
            Victim::Leader(group) => self.admin.leader(group).await.unwrap_or(1),
        }
    }

    /// The victim, or else the next node that runs and that no other fault has.
    pub(crate) async fn seize(&self, victim: Victim) -> Option<OwnedMutexGuard<Node>> {
        let first = self.resolve(victim).await;
        let count = self.spare();
        let order = (0..count).map(|step| (first - 1 + step) % count + 1);
        order.filter_map(|id| self.try_hold(id)).find(|node| node.process.is_running())
    }

    /// Starts the first members, and waits until they are ready.
    pub(crate) async fn start(&self) -> Result<()> {
        for id in self.first() {
            self.hold(id).await.start()?;
        }
        for id in self.first() {
            tests::found_cluster(self.admin.address(id)).await;
            self.hold(id).await.process.ready(self.admin.address(id), READY).await?;
        }
        Ok(())
    }

    /// Waits until a node says that it is ready, whichever fault has it.
    pub(crate) async fn ready(&self, id: u64, timeout: Duration) -> bool {
        poll(timeout, WATCH / 3, || async { self.admin.is_ready(id).await.then_some(()) }).await.is_some()
    }

    /// Looks after processes that end though no fault has them, for ever: each is a finding, and is started
    /// again.
    pub(crate) async fn watch(&self) -> Result<()> {
        loop {
            tokio::time::sleep(WATCH).await;
            for id in self.first().chain([self.spare()]) {
                let Some(mut node) = self.try_hold(id) else { continue };
                let Some(status) = node.process.try_wait()? else { continue };
                if !node.wanted {
                    continue;
                }
                self.find(&format!("n{id} ended by itself with {status}:\n{}", node.process.log_end()));
                node.start()?;
            }
        }
    }

    /// When the run began: all reported times are relative to this.
    pub(crate) fn started(&self) -> Instant {
        self.log.started
    }

    /// Says what happens.
    pub(crate) fn say(&self, what: &str) {
        let line = format!("{:8.2}s  {what}", self.log.started.elapsed().as_secs_f64());
        let mut file = self.log.file.lock().unwrap_or_else(PoisonError::into_inner);
        // A failed log write must not abort the run: the verdict is in the exit status.
        if writeln!(file, "{line}").is_ok() && writeln!(std::io::stdout(), "{line}").is_err() {
            drop(file);
        }
    }

    /// Notes what must not be.
    pub(crate) fn find(&self, what: &str) {
        self.say(&format!("FINDING: {what}"));
        self.log.findings.lock().unwrap_or_else(PoisonError::into_inner).push(what.to_owned());
    }

    /// Counts a fault that was inflicted.
    pub(crate) fn count(&self, kind: &'static str) {
        *self.log.counts.lock().unwrap_or_else(PoisonError::into_inner).entry(kind).or_default() += 1;
    }

    pub(crate) fn record_outage(&self, outage: Duration) {
        let mut longest = self.log.longest_outage.lock().unwrap_or_else(PoisonError::into_inner);
        *longest = longest.max(Some(outage));
    }

    pub(crate) fn longest_outage(&self) -> Option<Duration> {
        *self.log.longest_outage.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn findings(&self) -> Vec<String> {
        self.log.findings.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub(crate) fn counts(&self) -> BTreeMap<&'static str, u64> {
        self.log.counts.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Copies what would go with the mounts.
    pub(crate) async fn keep(&self, folder: &Path) -> Result<()> {
        for id in self.first().chain([self.spare()]) {
            self.hold(id).await.keep_data(&folder.join(format!("n{id}-data")))?;
        }
        Ok(())
    }
}

fn make_node(
    id: u64,
    options: &Options,
    binary: &Path,
    folder: &Path,
    network: &Network,
    capabilities: &Capabilities,
) -> Result<Node> {
    let name = format!("n{id}");
    let shim = capabilities.shim.then(|| Shim::new(folder, &name)).transpose()?;
    let mut program = Program::at(binary);
    program.wrapper = network.wrapper(id);
    program.environment = shim.as_ref().map(Shim::environment).unwrap_or_default();
    let (disk, data, own_view) = if capabilities.mounts {
        let disk =
            SmallDisks::try_mount(&[""], DISK_MIB, DISK_INODES)?.context("a disk cannot be mounted")?;
        program.wrapper.extend(disk.wrapper());
        let (data, own_view) = (disk.path("data"), disk.directory().join("data"));
        (Some(disk), data, own_view)
    } else {
        let data = folder.join(&name).join("data");
        (None, data.clone(), data)
    };
    let flags = network.member(id).flags(&own_view, settings(id, options, network));
    let process = Process::new(program, "server", flags, folder.join(format!("{name}.log")));
    Ok(Node { id, process, disk, data, shim, wanted: false })
}

/// The first members know each other, and the spare joins them.
fn settings(id: u64, options: &Options, network: &Network) -> Vec<String> {
    let first: Vec<Member> = (1..=options.nodes).map(|id| network.member(id)).collect();
    let mut settings = SETTINGS.map(str::to_owned).to_vec();
    settings.push(format!("replicas={}", options.replicas));
    settings.push(format!("peer_listen={}", network.peer_listen(id)));
    if id <= options.nodes {
        settings.extend([Member::list(&first), format!("groups={}", options.groups)]);
    } else {
        let seeds = Vec::from_iter(first.into_iter().map(|member| member.peer)).join(",");
        let Member { peer, http, .. } = network.member(id);
        settings.extend([
            format!("join={seeds}"),
            format!("peer_advertise={peer}"),
            format!("http_advertise={http}"),
        ]);
    }
    settings
}
