//! Three simulated nodes with a log each.

use crate::SimulatedCluster;
use proto::NodeId;
use service_partitions::{Error, Log, Partition, SPACE, TopicConfig};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

pub(super) const NODES: [u64; 3] = [1, 2, 3];

/// How long a client waits for a node, which may be dead.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct LogNodes {
    pub(super) cluster: SimulatedCluster,
    logs: RefCell<BTreeMap<u64, Log>>,
    maintenance: RefCell<BTreeMap<u64, AbortHandle>>,
    /// Whether clients should finish what they have begun, and end.
    pub(super) is_stopping: Cell<bool>,
}

impl LogNodes {
    /// The nodes run no maintenance until they are told to.
    pub(super) fn new(seed: u64) -> Self {
        let cluster = SimulatedCluster::new(seed, 3);
        cluster.delay_reads();
        let nodes = Self {
            cluster,
            logs: RefCell::default(),
            maintenance: RefCell::default(),
            is_stopping: Cell::new(false),
        };
        NODES.into_iter().for_each(|node| nodes.open_log(node));
        nodes
    }

    fn open_log(&self, node: u64) {
        let (client, seed) = (self.cluster.client(node), self.cluster.below(usize::MAX) as u64);
        self.logs
            .borrow_mut()
            .insert(node, Log::with_seed(&client, &client, Some(self.cluster.chunks(node)), seed));
    }

    /// Every node takes itself for the leader of all shards, so that they compete.
    pub(super) fn start_maintenance(&self, node: u64) {
        let log = self.log(node);
        let task = tokio::spawn(async move { log.run_maintenance(NodeId(1)).await }).abort_handle();
        self.maintenance.borrow_mut().insert(node, task).inspect(|previous| previous.abort());
    }

    pub(super) fn restart_killed(&self) {
        let killed: Vec<_> = NODES.into_iter().filter(|node| !self.cluster.is_alive(*node)).collect();
        self.cluster.restart_killed();
        for node in killed {
            self.open_log(node);
            if self.maintenance.borrow().contains_key(&node) {
                self.start_maintenance(node);
            }
        }
    }

    pub(super) fn log(&self, node: u64) -> Log {
        self.logs.borrow()[&node].clone()
    }

    pub(super) fn any_node(&self) -> u64 {
        *self.choose(&NODES)
    }

    pub(super) fn choose<'a, T>(&self, choices: &'a [T]) -> &'a T {
        &choices[self.cluster.below(choices.len())]
    }

    pub(super) fn one_in(&self, count: usize) -> bool {
        self.cluster.below(count) == 0
    }

    pub(super) async fn sleep_below(&self, ms: usize) {
        sleep(Duration::from_millis(self.cluster.below(ms) as u64)).await;
    }

    /// Creates a topic with one partition.
    pub(super) async fn create(&self, name: &str, settings: &[(&str, &str)]) -> Partition {
        let config = settings
            .iter()
            .fold(TopicConfig::default(), |config, (name, value)| config.with(name, value).unwrap());
        Partition::new(self.log(1).create_topic(name, 1, config).await.unwrap(), 0).unwrap()
    }

    /// Sends a request to random nodes until one gives an answer that is not a failure of the store.
    pub(super) async fn retry<T>(&self, request: impl AsyncFn(Log) -> Result<T, Error>) -> Result<T, Error> {
        for _ in 0..100 {
            match attempt(request(self.log(self.any_node()))).await {
                None | Some(Err(Error::Store(_))) => self.sleep_below(200).await,
                Some(answer) => return answer,
            }
        }
        panic!("a request keeps failing");
    }

    /// The keys of a partition's data whose names contain `kind`, and the size of their values.
    pub(super) fn count_keys(&self, partition: &Partition, kind: &str) -> (usize, usize) {
        let part = format!("{}/{kind}", partition.routing_key());
        let keys = self.cluster.keys(SPACE).into_iter().filter(|(key, _)| key.contains(&part));
        keys.fold((0, 0), |(count, bytes), (_, value)| (count + 1, bytes + value.len()))
    }

    /// Deletes all topics, and checks that only keys with a TTL remain. A blob must have been released only once, too.
    pub(super) async fn check_nothing_remains(&self) {
        for topic in self.log(1).list_topics().await.unwrap() {
            self.log(1).delete_topic(&topic.name).await.unwrap();
        }
        NODES.into_iter().for_each(|node| self.start_maintenance(node));
        let expires = |key: &str| key.starts_with("deleted/") || key.starts_with("producer-id/");
        let is_purged = async || self.cluster.keys(SPACE).iter().all(|(key, _)| expires(key));
        self.cluster.wait_until("the topics are purged", is_purged).await;
        let garbage = self.cluster.keys(chunks::SPACE).into_iter();
        let garbage = garbage.filter_map(|(key, value)| chunks::parse_garbage_record(key.as_bytes(), &value));
        let released: Vec<_> = garbage.flatten().collect();
        assert_eq!(released.len(), BTreeSet::from_iter(&released).len(), "a blob was released twice");
        assert_eq!(self.cluster.settle().await, 0, "a blob has no owner");
    }
}

/// `None` if the node does not answer in time.
pub(super) async fn attempt<T>(request: impl Future<Output = T>) -> Option<T> {
    timeout(REQUEST_TIMEOUT, request).await.ok()
}
