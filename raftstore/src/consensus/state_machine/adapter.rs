//! Answers openraft's calls with the shared machine and its snapshots.

use super::SharedStateMachine;
use super::builder::{OpenraftSnapshot, SnapshotBuilder};
use crate::capacity::flow_control::LogFlowControl;
use crate::storage::log::GroupLog;
use crate::storage::log::prefetch::is_deferred;
use crate::storage::snapshot::{SnapshotHandle, SnapshotStore};
use crate::types::{Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};
use futures_util::{Stream, StreamExt};
use openraft::OptionalSend;
use openraft::storage::{EntryResponder, RaftLogReader, RaftStateMachine};
use std::io;
use std::sync::Arc;

/// The openraft instance of every group. Not generic over the machine, so it is compiled once.
pub(crate) type Raft = openraft::Raft<TypeConfig, OpenraftStateMachine>;

/// The state machine that openraft drives.
pub(crate) struct OpenraftStateMachine {
    pub(crate) shared: Arc<SharedStateMachine>,
    pub(crate) snapshots: SnapshotStore,
    /// Where deferred payloads are read.
    pub(crate) log: GroupLog,
    pub(crate) flow: Arc<LogFlowControl>,
    pub(crate) copy_bytes_per_second_max: u64,
}

impl OpenraftStateMachine {
    pub(crate) fn snapshot_builder(&self) -> SnapshotBuilder {
        SnapshotBuilder {
            shared: self.shared.clone(),
            snapshots: self.snapshots.clone(),
            flow: self.flow.clone(),
            bytes_per_second_max: self.copy_bytes_per_second_max,
        }
    }
}

impl RaftStateMachine<TypeConfig> for OpenraftStateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let state = self.shared.lock_read();
        Ok((state.applied, state.membership.clone()))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut loaded = Vec::<Entry>::new().into_iter();
        while let Some(next) = entries.next().await {
            let (mut entry, responder) = next?;
            if is_deferred(&entry) {
                let (id, index) = (entry.log_id, entry.log_id.index());
                if loaded.as_slice().last().is_none_or(|last| last.log_id < id) {
                    let end = index + 1 + entries.size_hint().0 as u64;
                    loaded = self.log.limited_get_log_entries(index, end).await?.into_iter();
                }
                let missing = || io::Error::other(format!("the log lacks committed entry {index}"));
                entry = loaded.find(|it| it.log_id == id).ok_or_else(missing)?;
            }
            let answers = self.shared.apply_entry(entry.log_id, entry.payload, responder.is_some())?;
            if let Some(responder) = responder {
                responder.send(answers);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        self.snapshot_builder()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotHandle) -> io::Result<()> {
        let _slot = self.snapshots.writer_slot_lock().acquire_for_install().await;
        // Make the snapshot durable and current before anything relies on it: after this the log below it may be purged.
        self.snapshots.make_current(&snapshot).await?;
        self.shared.install_snapshot(meta, &snapshot).await?;
        let index = meta.last_log_id.map(|id| id.index());
        tracing::info!(group = %self.shared.group, bytes = snapshot.bytes, index, "snapshot installed");
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<OpenraftSnapshot>> {
        let current = self.snapshots.current_snapshot();
        Ok(current.map(|mut snapshot| {
            snapshot.chunk_codec =
                self.shared.chunk_codec.filter(|_| !snapshot.manifest().value_files.is_empty());
            OpenraftSnapshot { meta: snapshot.meta.clone(), snapshot }
        }))
    }
}
