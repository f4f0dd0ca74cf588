//! Three simulated nodes with a log each.

use crate::SimulatedCluster;
use crate::nodes::{Engine, EngineNodes, NODES};
use chunks::Chunks;
use client::Client;
use proto::NodeId;
use service_partitions::{Error, Log, Partition, SPACE, TopicConfig};
use std::time::Duration;
use tokio::task::AbortHandle;
use tokio::time::timeout;

/// How long a client waits for a node, which may be dead.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) type LogNodes = EngineNodes<Log>;

impl Engine for Log {
    type Config = ();

    fn open(client: &Client, chunks: Chunks, seed: u64) -> Self {
        Self::with_seed(client, client, Some(chunks), seed)
    }

    fn spawn_maintenance(self) -> AbortHandle {
        common::task::spawn(async move { self.run_maintenance(NodeId(1)).await }).abort_handle()
    }
}

impl LogNodes {
    pub(super) fn new(seed: u64) -> Self {
        Self::on(SimulatedCluster::new(seed, 3), ())
    }

    pub(super) fn log(&self, node: u64) -> Log {
        self.engine(node)
    }

    /// Creates a topic with one partition. Its retention counts from the append, because the tests' timestamps are serial numbers.
    pub(super) async fn create(&self, name: &str, settings: &[(&str, &str)]) -> Partition {
        let config = [("retention.basis", "append")]
            .iter()
            .chain(settings)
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
        let expires =
            |key: &str| ["created/", "deleted/", "producer-id/"].iter().any(|start| key.starts_with(start));
        let is_purged = async || self.cluster.keys(SPACE).iter().all(|(key, _)| expires(key));
        self.cluster.wait_until("the topics are purged", is_purged).await;
        self.cluster.check_no_blob_remains().await;
    }
}

/// `None` if the node does not answer in time.
pub(super) async fn attempt<T>(request: impl Future<Output = T>) -> Option<T> {
    timeout(REQUEST_TIMEOUT, request).await.ok()
}
