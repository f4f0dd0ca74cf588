//! openraft's own suite for log storages, on both disks, with a machine that keeps what the suite asks for.

use super::*;
use crate::storage::snapshot::{SnapshotHandle, SnapshotStore};
use crate::types::{SnapshotMeta, StoredMembership};
use futures_util::{Stream, StreamExt};
use openraft::errors::ErrorSource;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::alias::ErrorSourceOf;

type OpenraftSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>;

/// A machine that remembers only its last applied entry and membership.
#[derive(Clone)]
struct StubStateMachine {
    applied: Option<LogId>,
    membership: StoredMembership,
    snapshots: SnapshotStore,
}

impl StubStateMachine {
    async fn store(&self, meta: SnapshotMeta) -> Result<SnapshotHandle, io::Error> {
        let mut writer = self.snapshots.create_writer(0).await?;
        writer.append_chunk(b"state").await?;
        let snapshot = writer.finish_without_installing(meta).await?;
        self.snapshots.make_current(&snapshot).await?;
        Ok(snapshot)
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StubStateMachine {
    type SnapshotData = SnapshotHandle;

    async fn build_snapshot(&mut self) -> Result<OpenraftSnapshot, io::Error> {
        let meta = SnapshotMeta { last_log_id: self.applied, last_membership: self.membership.clone() };
        let snapshot = self.store(meta).await?;
        Ok(OpenraftSnapshot { meta: snapshot.meta.clone(), snapshot })
    }
}

impl RaftStateMachine<TypeConfig> for StubStateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.applied, self.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<TypeConfig>, io::Error>> + Unpin + Send,
    {
        while let Some(item) = entries.next().await {
            let (entry, _) = item?;
            self.applied = Some(entry.log_id);
            if let Payload::Membership(membership) = entry.payload {
                self.membership = StoredMembership::new(Some(entry.log_id), membership);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        snapshot: SnapshotHandle,
    ) -> Result<(), io::Error> {
        assert_eq!(snapshot.meta, *meta);
        self.store(meta.clone()).await?;
        (self.applied, self.membership) = (meta.last_log_id, meta.last_membership.clone());
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<OpenraftSnapshot>, io::Error> {
        let current = self.snapshots.current_snapshot();
        Ok(current.map(|snapshot| OpenraftSnapshot { meta: snapshot.meta.clone(), snapshot }))
    }
}

fn parts(storage: &NodeStorage) -> (GroupLog, StubStateMachine) {
    let snapshots = storage.snapshot_store(G1);
    (
        storage.group_log(G1),
        StubStateMachine { applied: None, membership: StoredMembership::default(), snapshots },
    )
}

fn suite_error(error: StorageError) -> openraft::StorageError<TypeConfig> {
    openraft::StorageError::read(ErrorSourceOf::<TypeConfig>::from_error(&error))
}

struct SimulatedStoreBuilder;

impl StoreBuilder<TypeConfig, GroupLog, StubStateMachine, NodeStorage> for SimulatedStoreBuilder {
    async fn build(
        &self,
    ) -> Result<(NodeStorage, GroupLog, StubStateMachine), openraft::StorageError<TypeConfig>> {
        let storage = open(&SimulatedDisk::new(), tiny_config()).await.map_err(suite_error)?;
        let (log, machine) = parts(&storage);
        Ok((storage, log, machine))
    }
}

struct SledStoreBuilder;

impl StoreBuilder<TypeConfig, GroupLog, StubStateMachine, (NodeStorage, TempDir)> for SledStoreBuilder {
    async fn build(
        &self,
    ) -> Result<((NodeStorage, TempDir), GroupLog, StubStateMachine), openraft::StorageError<TypeConfig>>
    {
        let folder = TempDir::new().unwrap();
        let storage = open_real(&folder, tiny_config()).await.map_err(suite_error)?;
        let (log, machine) = parts(&storage);
        Ok(((storage, folder), log, machine))
    }
}

/// openraft's storage suite passes on the simulated disk.
#[test]
fn openraft_suite_simulated() {
    run_on_simulated_disk(|_| async { Suite::test_all(SimulatedStoreBuilder).await.unwrap() });
}

/// openraft's storage suite passes on the real disk.
#[test]
fn openraft_suite_real() {
    run_on_real_disk(|_| async { Suite::test_all(SledStoreBuilder).await.unwrap() });
}
