//! Polls every node's status and builds the cluster snapshot that pages render.
//!
//! At most one request per node and endpoint is in flight, so a hung node neither delays the others nor accumulates
//! requests.

use crate::fleet::Fleet;
use crate::history::History;
use crate::moments::Moments;
use crate::watched::{Gatherer, Latest};
use crate::writer::{Line, Strokes};
use cluster_health::map::MapJson;
use cluster_health::status::NodeStatus;
use cluster_health::{Histogram, NodeReader};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use proto::NodeId;
use service_host::{Host, PlaygroundNode};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

/// Poll interval in the playground, in ticks: an election takes a second.
const QUICK: u32 = 1;

/// Poll interval elsewhere, in ticks.
const CALM: u32 = 4;

const TICK: Duration = Duration::from_millis(250);

/// Ticks per second. Charts get a point and the map is fetched once a second.
const SECOND: u32 = 4;

/// A slower poll counts as failed.
const LOOK_MAX: Duration = Duration::from_millis(1_500);

/// Consecutive failures after which a node is unreachable; one lost connection is not enough.
const FAILURES_MAX: u32 = 2;

/// The state of the cluster at one instant.
#[derive(Debug, Default)]
pub(crate) struct Scene {
    /// Has the same origin as all other times in the snapshot.
    pub(crate) at_ms: u64,
    pub(crate) fleet: Fleet,
    pub(crate) history: History,
    pub(crate) moments: Moments,
    /// The results of the write probe of `flotilla dev`.
    pub(crate) strokes: Option<Strokes>,
}

/// See the [module](self).
pub(crate) struct Lookout {
    host: Host,
    line: Arc<Line>,
    began: Instant,
    map: Arc<MapJson>,
    reports: BTreeMap<NodeId, Arc<NodeStatus>>,
    /// Consecutive failed polls of each node.
    failures: BTreeMap<NodeId, u32>,
    history: History,
    moments: Moments,
    under_way: BTreeSet<Subject>,
}

/// What a poll fetches.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Subject {
    Map,
    Status(NodeId),
    Traffic(NodeId),
}

enum Sight {
    Map(MapJson),
    Status(NodeStatus),
    Traffic(Histogram),
}

type Looks = FuturesUnordered<BoxFuture<'static, (Subject, Option<Sight>)>>;

impl Gatherer for Lookout {
    type Seen = Scene;

    async fn gather(&mut self, latest: &Latest<Scene>) {
        self.under_way.clear();
        let mut looks = Looks::new();
        let mut ticks = interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let pace = if self.host.playground().is_some() { QUICK } else { CALM };
        let mut stopping = self.host.stopping();
        let mut tick = 0;
        loop {
            tokio::select! {
                () = &mut stopping => return,
                _ = ticks.tick() => {
                    // A node hangs: publish without it, once every node has responded or timed out.
                    if !looks.is_empty() && self.knows_each_node() {
                        self.show(latest);
                    }
                    if tick % SECOND == 0 {
                        self.history.mark(self.now_ms());
                        self.begin(&looks, Subject::Map);
                    }
                    if tick % pace == 0 {
                        self.look_around(&looks, tick % SECOND == 0);
                    }
                    tick += 1;
                }
                Some((subject, sight)) = looks.next() => {
                    let known = self.map.nodes.len();
                    self.take(subject, sight);
                    if self.map.nodes.len() != known {
                        // Poll new nodes at once.
                        self.look_around(&looks, true);
                    }
                    if looks.is_empty() {
                        self.show(latest);
                    }
                }
            }
        }
    }
}

impl Lookout {
    pub(crate) fn new(host: Host, line: Arc<Line>) -> Self {
        Self {
            host,
            line,
            began: Instant::now(),
            map: Arc::default(),
            reports: BTreeMap::new(),
            failures: BTreeMap::new(),
            history: History::default(),
            moments: Moments::default(),
            under_way: BTreeSet::new(),
        }
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX)
    }

    /// Whether each node on the map has answered, or had time to.
    fn knows_each_node(&self) -> bool {
        let mut nodes = self.map.nodes.iter().map(|place| NodeId(place.id));
        nodes.all(|node| self.reports.contains_key(&node) || self.failures.contains_key(&node))
    }

    /// Polls the status of every node on the map, and its traffic if `and_traffic` is set.
    fn look_around(&mut self, looks: &Looks, and_traffic: bool) {
        for node in self.map.clone().nodes.iter().map(|place| NodeId(place.id)) {
            self.begin(looks, Subject::Status(node));
            if and_traffic {
                self.begin(looks, Subject::Traffic(node));
            }
        }
    }

    /// Starts polling `subject`, unless that poll is in flight.
    fn begin(&mut self, looks: &Looks, subject: Subject) {
        if !self.under_way.insert(subject) {
            return;
        }
        let (reader, map) = (HostReader(self.host.clone()), self.map.clone());
        looks.push(Box::pin(async move {
            let sight = timeout(LOOK_MAX, look(&reader, &map, subject)).await;
            (subject, sight.ok().flatten())
        }));
    }

    fn take(&mut self, subject: Subject, sight: Option<Sight>) {
        self.under_way.remove(&subject);
        match (subject, sight) {
            (_, Some(Sight::Map(map))) if map.shard_map.epoch >= self.map.shard_map.epoch => {
                self.map = Arc::new(map)
            }
            (Subject::Status(node), Some(Sight::Status(report))) => {
                self.failures.remove(&node);
                self.reports.insert(node, Arc::new(report));
            }
            (Subject::Status(node), None) => {
                let failures = self.failures.entry(node).or_default();
                *failures += 1;
                if *failures >= FAILURES_MAX {
                    self.reports.remove(&node);
                }
            }
            (Subject::Traffic(node), Some(Sight::Traffic(traffic))) => {
                self.history.take(node.0, self.now_ms(), traffic);
            }
            _ => {}
        }
    }

    fn show(&mut self, latest: &Latest<Scene>) {
        let playground = self.host.playground();
        let played: Vec<PlaygroundNode> =
            playground.iter().flat_map(|playground| playground.nodes()).collect();
        let fleet = Fleet::new(self.map.clone(), &self.reports, &played);
        let at_ms = self.now_ms();
        self.moments.take(at_ms, &fleet);
        let (history, moments) = (self.history.clone(), self.moments.clone());
        let strokes = playground.map(|_| self.line.look());
        latest.send_replace(Some(Arc::new(Scene { at_ms, fleet, history, moments, strokes })));
    }
}

/// Reads other nodes in this node's name.
pub(crate) struct HostReader(pub(crate) Host);

impl NodeReader for HostReader {
    type Error = String;

    async fn get_bytes(&self, address: &str, path: &str) -> Result<Vec<u8>, String> {
        self.0.look(address, path).await.map(Vec::from).map_err(|error| error.to_string())
    }
}

/// Reads `subject`; `None` if there is no usable answer.
async fn look(reader: &HostReader, map: &MapJson, subject: Subject) -> Option<Sight> {
    let address = |node: NodeId| map.nodes.iter().find(|place| place.id == node.0).map(|place| &place.http);
    Some(match subject {
        Subject::Map => Sight::Map(reader.first_map(addresses(&reader.0, map).await?).await?),
        Subject::Status(node) => Sight::Status(reader.status(address(node)?).await.ok()?),
        Subject::Traffic(node) => Sight::Traffic(reader.metrics(address(node)?).await?.request_latencies()),
    })
}

/// The nodes on the `known` map, or else those that the client knows; this node first.
async fn addresses(host: &Host, known: &MapJson) -> Option<Vec<String>> {
    let mut nodes: Vec<(NodeId, String)> =
        known.nodes.iter().map(|place| (NodeId(place.id), place.http.clone())).collect();
    if nodes.is_empty() {
        nodes = host.nodes().await.ok()?.into_iter().map(|node| (node.id, node.http)).collect();
    }
    nodes.sort_by_key(|(node, _)| *node != host.node());
    Some(nodes.into_iter().map(|(_, address)| address).collect())
}
