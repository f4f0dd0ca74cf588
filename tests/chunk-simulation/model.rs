//! What the tests have written, and the check that it all reads back.

use crate::SimulatedCluster;
use bytes::Bytes;
use futures_util::TryStreamExt;
use parking_lot::Mutex;
use proto::NodeState;
use service_objects::{Attributes, Error, INLINE_BYTES_MAX, ObjectPath};
use std::collections::BTreeMap;
use std::time::Duration;
use tokio::time::timeout;

/// An object's bytes; `None` if it is absent.
type Content = Option<Bytes>;

/// For each name, the last acknowledged content, and every content whose write may have taken effect or still may.
#[derive(Default)]
pub(crate) struct Model(Mutex<BTreeMap<String, (Content, Vec<Content>)>>);

pub(crate) fn path(name: &str) -> ObjectPath {
    format!("bucket/{name}").parse().unwrap()
}

pub(crate) async fn read(cluster: &SimulatedCluster, node: u64, name: &str) -> Result<Option<Bytes>, Error> {
    let objects = cluster.objects(node);
    let object = match objects.get(&path(name)).await {
        Err(Error::NoSuchKey) => return Ok(None),
        found => found?,
    };
    let pieces: Vec<Bytes> = objects.read(&object, 0..object.info.size).try_collect().await?;
    Ok(Some(pieces.concat().into()))
}

impl Model {
    pub(crate) async fn new(cluster: &SimulatedCluster) -> Self {
        cluster.objects(1).ensure_bucket("bucket").await.unwrap();
        Self::default()
    }

    /// Puts `length` random bytes, or deletes; returns whether that was acknowledged. Writes to a name must not overlap.
    pub(crate) async fn write(
        &self,
        cluster: &SimulatedCluster,
        node: u64,
        name: &str,
        length: Option<usize>,
    ) -> bool {
        let (objects, bytes) = (cluster.objects(node), length.map(|length| cluster.random_bytes(length)));
        let content = bytes.clone();
        self.0.lock().entry(name.to_owned()).or_default().1.push(content.clone());
        let writing = async {
            match bytes {
                Some(bytes) => objects.put_bytes(&path(name), bytes, Attributes::default()).await.map(drop),
                None => objects.delete(&path(name), &Default::default()).await.map(drop),
            }
        };
        let is_acknowledged = matches!(timeout(Duration::from_secs(25), writing).await, Ok(Ok(())));
        if is_acknowledged {
            let mut names = self.0.lock();
            let (acknowledged, unknown) = names.get_mut(name).unwrap();
            *acknowledged = content;
            unknown.pop();
        }
        is_acknowledged
    }

    /// Puts an object of `length` bytes through node 1 for each name; all must be acknowledged.
    pub(crate) async fn write_all(
        &self,
        cluster: &SimulatedCluster,
        names: impl IntoIterator<Item: ToString>,
        length: usize,
    ) {
        for name in names {
            assert!(self.write(cluster, 1, &name.to_string(), Some(length)).await);
        }
    }

    /// Reads an object through `node` and checks it; returns its length.
    pub(crate) async fn check_object(&self, cluster: &SimulatedCluster, node: u64, name: &str) -> usize {
        self.check_read(name, read(cluster, node, name).await.unwrap().as_deref())
    }

    /// Asserts that what a read returned was written, whole; returns its length.
    pub(crate) fn check_read(&self, name: &str, bytes: Option<&[u8]>) -> usize {
        let (acknowledged, unknown) = self.0.lock().get(name).cloned().unwrap_or_default();
        let length = bytes.map(<[u8]>::len);
        assert!(
            bytes == acknowledged.as_deref() || unknown.iter().any(|content| bytes == content.as_deref()),
            "the {length:?} bytes of {name} differ from the {:?} that were acknowledged",
            acknowledged.as_ref().map(Bytes::len)
        );
        length.unwrap_or(0)
    }

    /// Reads every object through a random node; returns how many have a blob.
    pub(crate) async fn check_objects(&self, cluster: &SimulatedCluster) -> usize {
        let (nodes, mut blobs) = (cluster.nodes_in(NodeState::Up), 0);
        let names: Vec<String> = self.0.lock().keys().cloned().collect();
        for name in names {
            let length = self.check_object(cluster, nodes[cluster.below(nodes.len())], &name).await;
            blobs += usize::from(length > INLINE_BYTES_MAX);
        }
        blobs
    }

    /// Asserts that every object reads back, that each of its chunks has three equal copies, and that nothing else remains.
    pub(crate) async fn check_settled(&self, cluster: &SimulatedCluster) {
        let blobs = cluster.settle().await;
        assert_eq!(self.check_objects(cluster).await, blobs, "a committed blob belongs to no object");
        let are_equal = |(path, holders): (&String, &Vec<u64>)| cluster.are_copies_equal(path, holders);
        cluster.wait_until("all copies are equal", async || cluster.files().iter().all(are_equal)).await;
    }
}
