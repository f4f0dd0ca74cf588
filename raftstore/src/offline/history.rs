//! Compares the histories of stopped disks.
//!
//! Raft orders replicas by term and index, which holds only while no voter forgets. Rolled-back disks that form a quorum elect
//! their own leaders, and reuse indexes and even terms. So entries are compared by their contents, which include their time.

use super::{OfflineDisk, OfflineReplica, replayable_runs, snapshot_end};
use crate::storage::log::segment::{RecordReader, segment_name};
use crate::types::Payload;
use bytes::Bytes;
use proto::GroupId;

impl OfflineDisk {
    /// Why this directory is known to be an older copy, by its own record or by that of one of `others`.
    pub fn rollback_evidence(&self, others: &[&Self]) -> Option<String> {
        let own = self.evidence.as_ref()?;
        own.recorded.clone().or_else(|| {
            others.iter().find_map(|other| own.disproved_by(other.identity.node, other.evidence.as_ref()?))
        })
    }

    /// Whether `behind` may have acknowledged writes of `group` that this disk lacks, although it would lose an election against it.
    ///
    /// Among intact disks only a committed entry that differs shows that. After a rollback, this disk must show that it has
    /// the other's whole log.
    pub fn diverges_from(&self, behind: &Self, group: GroupId, is_rolled_back: bool) -> bool {
        let Some((own, other)) = self.replica(group).zip(behind.replica(group)) else { return false };
        let needs_proof = is_rolled_back || behind.evidence.as_ref().is_some_and(|it| it.recorded.is_some());
        let index = if needs_proof { other.last_index } else { other.committed_index.min(other.last_index) };
        match self.entry_at(group, index).zip(behind.entry_at(group, index)) {
            Some(((term, data), (other_term, other_data))) => {
                term != other_term
                    || data.zip(other_data).is_some_and(|(data, other_data)| data != other_data)
            }
            None => needs_proof || index > own.last_index,
        }
    }

    fn replica(&self, group: GroupId) -> Option<OfflineReplica> {
        self.replicas().find(|replica| replica.group == group)
    }

    /// An entry's term and commands, if it can be read. Of a snapshot's last entry only the term is left.
    fn entry_at(&self, group: GroupId, index: u64) -> Option<(u64, Option<Bytes>)> {
        let log = self.groups.get(&group)?;
        if let Some(end) = snapshot_end(log).filter(|end| end.index() == index) {
            return Some((end.committed_leader_id().term, None));
        }
        let run = replayable_runs(log).find(|run| (run.first..=run.last).contains(&index))?;
        let mut reader = RecordReader::new(self.copy.open(&segment_name(run.segment)).ok()?);
        let entry =
            reader.read_run(group, &run).ok()?.into_iter().find(|entry| entry.log_id.index() == index)?;
        let data = match entry.payload {
            Payload::Normal(data) => data.0,
            // Each first member writes the first membership itself, with the addresses that it knows.
            Payload::Blank | Payload::Membership(_) => Bytes::new(),
        };
        Some((run.term, Some(data)))
    }
}
