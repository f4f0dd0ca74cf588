//! Tests that inject faults into the nodes of a `flotilla dev` cluster.

use super::*;
use common::btree::CollectBTree;
use kvserver::service::{GroupReplicaStatus, NodeStatus, Role};
use service_host::{Action, NodeState};
use std::collections::BTreeSet;
use tokio::time::{Instant, sleep, timeout_at};

/// Timeout for conditions that normally take seconds, generous for busy machines.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The poll interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The open-file limit per node.
const FILES: usize = 3_000;

/// Polls until `look` returns a value.
async fn eventually<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let until = Instant::now() + TIMEOUT;
    loop {
        if let Ok(Some(found)) = timeout_at(until, look()).await {
            return found;
        }
        assert!(Instant::now() < until, "waited {TIMEOUT:?} in vain until {what}");
        sleep(POLL_INTERVAL).await;
    }
}

/// A three-node cluster with one data group, and a client for it.
struct TestDevCluster {
    args: DevArgs,
    credentials: client::Credentials,
    http: reqwest::Client,
    playground: Arc<dyn Playground>,
    shutdown: watch::Sender<bool>,
    running: JoinSet<Result<(), Failure>>,
    _reservation: Option<std::net::TcpListener>,
    // Dropped last: the nodes write there.
    _place: DevDirectory,
}

impl TestDevCluster {
    async fn start(secure: bool) -> Self {
        let mut args = DevArgs { nodes: 3, groups: 1, secure, ..DevArgs::default() };
        let reservation = ports::reserve_ports(&mut args).expect("there are free ports");
        let mut configs = settings::load_node_configs(&args).expect("a good configuration");
        let place = DevDirectory::create_or_reuse(&args).expect("a temporary directory can be made");
        let mut credentials = client::Credentials::default();
        if secure {
            let token = secure_nodes(&mut configs, place.path()).unwrap().token.unwrap();
            credentials =
                credentials.with_token(&token).unwrap().with_authority(&configs[0].tls.authority).unwrap();
        }
        let log = Arc::new(LogTail::new(1));
        let (playground, drivers) =
            create_drivers(configs, place.path(), 3 * FILES, &log).expect("a good configuration");
        let nodes = start_cluster(drivers, &place, |_| String::new()).await.expect("the cluster starts");
        let (shutdown, running) = supervise_nodes(nodes);
        let http = credentials.http().pool_max_idle_per_host(0).timeout(Duration::from_secs(5));
        let http = http.build().expect("a client can be built");
        Self {
            args,
            credentials,
            http,
            playground,
            shutdown,
            running,
            _reservation: reservation,
            _place: place,
        }
    }

    fn url(&self, node: u16, path: &str) -> String {
        self.credentials.url(&self.args.http_address(node), path)
    }

    /// The group of data as node `node` sees it.
    async fn group(&self, node: u16) -> Option<GroupReplicaStatus> {
        let response = self.http.get(self.url(node, "/v1/status")).send().await.ok()?;
        let status: NodeStatus = serde_json::from_slice(&response.bytes().await.ok()?).ok()?;
        status.groups.into_iter().find(|group| group.id == 1)
    }

    /// Waits for a quorum-confirmed leader among `nodes`.
    async fn leader(&self, nodes: &[u16]) -> u16 {
        eventually("one of them leads", async || {
            for &node in nodes {
                let group = self.group(node).await?;
                if group.role == Role::Leader && group.serving {
                    return Some(node);
                }
            }
            None
        })
        .await
    }

    async fn act(&self, node: u16, action: Action) -> Result<(), String> {
        self.playground.act(NodeId(node.into()), action).await
    }

    fn states(&self) -> Vec<NodeState> {
        self.playground.nodes().iter().map(|node| node.state).collect()
    }

    /// Writes `key` through `node`, with retries.
    async fn put(&self, node: u16, key: &str) {
        let url = self.url(node, &format!("/v1/kv/{key}"));
        eventually("the write is acknowledged", async || {
            let answer = self.http.put(&url).body(key.to_owned()).send().await.ok()?;
            answer.status().is_success().then_some(())
        })
        .await;
    }

    /// Reads `key` through `node`, with retries.
    async fn assert_readable(&self, node: u16, key: &str) {
        let url = self.url(node, &format!("/v1/kv/{key}"));
        eventually("the key is read", async || {
            let answer = self.http.get(&url).send().await.ok()?;
            (answer.text().await.ok()? == key).then_some(())
        })
        .await;
    }

    async fn shutdown(mut self) {
        self.shutdown.send_replace(true);
        while let Some(ended) = self.running.join_next().await {
            ended.expect("no driver panics").expect("every node ends in good order");
        }
    }
}

/// A leader that is cut off is replaced and writes go on, while its own clients still reach it; once it rejoins, it
/// follows.
#[tokio::test(flavor = "multi_thread")]
async fn a_leader_is_cut_off_and_rejoins() {
    let trial = TestDevCluster::start(false).await;
    let old = trial.leader(&[1, 2, 3]).await;
    trial.put(old, "before").await;
    trial.act(old, Action::CutOff).await.expect("a node that runs can be cut off");
    assert_eq!(trial.states()[usize::from(old) - 1], NodeState::CutOff);
    let others: Vec<u16> = (1..=3).filter(|node| *node != old).collect();
    let new = trial.leader(&others).await;
    trial.put(new, "meanwhile").await;
    eventually("its clients still reach it", async || trial.group(old).await).await;
    assert!(trial.act(old, Action::Resume).await.is_err(), "it was not paused");
    trial.act(old, Action::Rejoin).await.expect("a node that is cut off can rejoin");
    eventually("it follows", async || {
        let group = trial.group(old).await?;
        let leader = trial.group(u16::try_from(group.leader?).ok()?).await?;
        let follows = group.role == Role::Follower && group.applied_index == leader.applied_index;
        (follows && leader.role == Role::Leader).then_some(())
    })
    .await;
    trial.assert_readable(old, "meanwhile").await;
    assert_eq!(trial.states(), [NodeState::Running; 3]);
    trial.shutdown().await;
}

/// A stopped node restarts on its data and ports; a paused one answers only after resuming. The cluster shuts down cleanly
/// in any state. All of that holds with TLS and tokens.
#[tokio::test(flavor = "multi_thread")]
async fn nodes_stop_and_pause() {
    let trial = TestDevCluster::start(true).await;
    trial.put(1, "before").await;
    for _ in 0..2 {
        trial.act(1, Action::Stop).await.expect("a node that runs can be stopped");
        trial.put(2, "meanwhile").await;
        assert_eq!(trial.states()[0], NodeState::Stopped);
        trial.act(1, Action::Start).await.expect("it starts again");
        trial.assert_readable(1, "before").await;
    }
    let leader = trial.leader(&[1, 2, 3]).await;
    trial.act(leader, Action::Pause).await.expect("a node that runs can be paused");
    let others: Vec<u16> = (1..=3).filter(|node| *node != leader).collect();
    trial.leader(&others).await;
    eventually("it is silent", async || trial.group(leader).await.is_none().then_some(())).await;
    trial.act(leader, Action::Resume).await.expect("it resumes");
    trial.assert_readable(leader, "meanwhile").await;
    trial.act(1, Action::Stop).await.expect("it is stopped");
    trial.act(2, Action::Pause).await.expect("it is paused");
    trial.act(3, Action::CutOff).await.expect("it is cut off");
    let distinct: BTreeSet<String> = trial.states().iter().map(|state| format!("{state:?}")).collect_set();
    assert_eq!(distinct.len(), 3);
    trial.shutdown().await;
}
