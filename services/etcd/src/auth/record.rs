//! The stored users and roles of a tree: one value in the tree's shard, so a change is one compare-and-set.

use access::ETCD_USERS_SPACE;
use access::etcd::EtcdUserDirectory;
use client::{Client, Code, Error, Value};
use service_host::Host;
use service_recipes::missing_space_as_empty;
use std::time::Duration;

/// A node uses the record for calls that arrive up to this long after it began to read it.
pub(super) const READ_LEASE: Duration = Duration::from_millis(250);

/// After this long, every node enforces a write. The margin is for clocks that run at different rates.
pub(crate) const ENFORCEMENT_DELAY: Duration = READ_LEASE.saturating_add(Duration::from_millis(30));

pub(crate) struct UserDirectoryRecord {
    space: Client,
    key: String,
}

impl UserDirectoryRecord {
    pub(crate) fn new(client: &Client, tree: &str, consistency: client::Consistency) -> Self {
        Self {
            space: client.space(ETCD_USERS_SPACE).with_consistency(consistency),
            key: EtcdUserDirectory::key(tree),
        }
    }

    pub(crate) async fn read(&self) -> Result<Option<Value>, Error> {
        missing_space_as_empty(self.space.get(&self.key).await)
    }

    /// The same, without asking the controller whether the space exists.
    pub(super) async fn read_if_space_is_known(&self) -> Result<Option<Value>, Error> {
        if self.space.is_space_unknown_locally() { Ok(None) } else { self.read().await }
    }

    pub(crate) fn decode(&self, stored: Option<&Value>) -> Result<EtcdUserDirectory, Error> {
        let Some(stored) = stored else { return Ok(EtcdUserDirectory::default()) };
        proto::decode(&stored.bytes).map_err(|error| Error::Rejected {
            code: Code::BadRequest,
            message: format!("the key {} of the space {ETCD_USERS_SPACE} is malformed: {error}", self.key),
        })
    }

    /// False if the record is not `stored` any more. A change of rights must then wait for [`ENFORCEMENT_DELAY`].
    pub(crate) async fn replace(
        &self,
        stored: Option<&Value>,
        new: &EtcdUserDirectory,
    ) -> Result<bool, Error> {
        let guarded = self.space.transaction().when(&self.key, Value::unchanged(stored));
        Ok(guarded.put(&self.key, proto::encode(new)).commit().await?.held)
    }
}

/// Tells a lost record from one that never existed: see [`EtcdUserDirectory::marker_space`].
pub(super) struct AuthEnabledMarker {
    space: Client,
    /// Its calls create the space.
    creator: Client,
    /// In the tree's shard, so that a read needs no other group.
    key: String,
}

impl AuthEnabledMarker {
    pub(super) fn new(host: &Host, tree: &str) -> Self {
        let name = EtcdUserDirectory::marker_space(tree).expect("a port serves the tree");
        Self {
            space: host
                .client()
                .space(name)
                .with_consistency(client::Consistency::Stale { lag_ms_max: None }),
            creator: host.space().space(name),
            key: EtcdUserDirectory::key(tree),
        }
    }

    pub(super) async fn create(&self) -> Result<(), Error> {
        if self.space.is_space_unknown_locally() {
            self.creator.get(&self.key).await?;
        }
        Ok(())
    }

    /// A node that stops calls no space unknown, so a read confirms it.
    pub(super) async fn exists(&self) -> Result<bool, Error> {
        if self.space.is_space_unknown_locally() {
            return Ok(false);
        }
        missing_space_as_empty(self.space.get(&self.key).await.map(|_| true))
    }
}
