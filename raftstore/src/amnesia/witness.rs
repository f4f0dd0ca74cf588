//! Records the last reported position of each peer's disk.
//!
//! A node that received a disk's position may rely on that disk's contents, so it keeps the position for as long as it may
//! matter. A peer's start is durable here before the peer gets a reply, and the peer participates in nothing before that.
//! Record numbers are kept in memory, and persisted periodically and at shutdown: after a power loss here, a copy younger
//! than [`SAVE_INTERVAL`] may go undetected.
//!
//! ```text
//! cell "witness", version 1   disks u32 ·
//!                             per disk: node u64, incarnation u128, position     a node's latest disk first
//! ```

use crate::amnesia::cell::MetadataCellDescriptor;
use crate::amnesia::position::DiskHistoryPosition;
use crate::codec::{DecodeError, expect_end, take_u32, take_u64, take_u128};
use crate::disk::Disk;
use crate::error::FatalNodeError;
use crate::locks::lock_mutex;
use bytes::{BufMut, Bytes, BytesMut};
use proto::{Incarnation, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const CELL: MetadataCellDescriptor = MetadataCellDescriptor { name: "witness", version: 1 };

/// How often peers' record numbers are persisted, if they changed.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);

/// The disks of one node that are remembered: its present one, and some that were lost and may be found again.
const DISKS_MAX: usize = 4;

/// The most nodes that are remembered: far more than any cluster has.
const NODES_MAX: usize = 4_096;

/// Counts of received updates: of starts and unknown disks; and of all updates, records included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ReceivedPositionUpdateCounts {
    starts: u64,
    all: u64,
}

#[derive(Debug, Default)]
struct PeerDiskWitnessState {
    disks: BTreeMap<NodeId, Vec<(Incarnation, DiskHistoryPosition)>>,
    received: ReceivedPositionUpdateCounts,
    /// The counts that are persisted.
    saved: ReceivedPositionUpdateCounts,
}

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct PeerDiskWitness {
    disk: Arc<dyn Disk>,
    known: Mutex<PeerDiskWitnessState>,
    /// Held while the cell is written, so that an older version never lands last and nodes that start together share a
    /// write.
    writing: tokio::sync::Mutex<()>,
}

impl PeerDiskWitness {
    /// Reads what this disk remembers.
    pub(crate) async fn load(disk: &Arc<dyn Disk>) -> Result<Self, FatalNodeError> {
        let disks = CELL.load_cell(disk, decode_peer_positions).await?.unwrap_or_default();
        let known = PeerDiskWitnessState { disks, ..PeerDiskWitnessState::default() };
        Ok(Self { disk: disk.clone(), known: Mutex::new(known), writing: tokio::sync::Mutex::default() })
    }

    /// Records the disk position that `node` reports; returns the previously known one. A higher start count is durable on
    /// return.
    pub(crate) async fn record_disk_position(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        position: DiskHistoryPosition,
    ) -> Result<DiskHistoryPosition, FatalNodeError> {
        let before = lock_mutex(&self.known).record_position(node, incarnation, position);
        // Also covers updates of earlier callers that were cancelled.
        self.save_unless_persisted(|received, saved| received.starts == saved.starts).await?;
        Ok(before)
    }

    /// The highest position that the disk `incarnation` has reported.
    pub(crate) fn known_position(&self, incarnation: Incarnation) -> Option<DiskHistoryPosition> {
        let known = lock_mutex(&self.known);
        known.disks.values().flatten().find(|(disk, _)| *disk == incarnation).map(|(_, position)| *position)
    }

    /// Persists the updates received since the last save.
    pub(crate) async fn save_peer_positions(&self) -> Result<(), FatalNodeError> {
        self.save_unless_persisted(|received, saved| received == saved).await
    }

    /// Saves periodically for as long as the node runs.
    pub(crate) async fn save_periodically(self: Arc<Self>) {
        loop {
            tokio::time::sleep(SAVE_INTERVAL).await;
            if let Err(fatal) = self.save_peer_positions().await {
                tracing::warn!(%fatal, "could not save the disk positions of peers");
            }
        }
    }

    /// Writes the cell, unless enough of the updates are persisted by then.
    async fn save_unless_persisted(
        &self,
        is_enough: impl Fn(ReceivedPositionUpdateCounts, ReceivedPositionUpdateCounts) -> bool,
    ) -> Result<(), FatalNodeError> {
        let is_saved = |known: &PeerDiskWitnessState| is_enough(known.received, known.saved);
        if is_saved(&lock_mutex(&self.known)) {
            return Ok(());
        }
        let _writing = self.writing.lock().await;
        let (cell, received) = {
            let known = lock_mutex(&self.known);
            if is_saved(&known) {
                return Ok(());
            }
            (encode_witnessed_positions(&known.disks), known.received)
        };
        CELL.save_cell(&self.disk, cell).await?;
        lock_mutex(&self.known).saved = received;
        Ok(())
    }
}

impl PeerDiskWitnessState {
    fn record_position(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        position: DiskHistoryPosition,
    ) -> DiskHistoryPosition {
        if self.disks.len() >= NODES_MAX && !self.disks.contains_key(&node) {
            tracing::debug!(%node, "too many nodes report disk positions, ignoring this one");
            return DiskHistoryPosition::default();
        }
        let disks = self.disks.entry(node).or_default();
        let at = disks.iter().position(|(disk, _)| *disk == incarnation);
        let before = at.map_or_else(DiskHistoryPosition::default, |at| disks[at].1);
        let after = before.fieldwise_max(position);
        if at.is_some() && after == before {
            return before;
        }
        self.received.all += 1;
        self.received.starts += u64::from(at.is_none() || after.starts > before.starts);
        if let Some(at) = at {
            disks.remove(at);
        }
        disks.insert(0, (incarnation, after));
        disks.truncate(DISKS_MAX);
        before
    }
}

fn encode_witnessed_positions(disks: &BTreeMap<NodeId, Vec<(Incarnation, DiskHistoryPosition)>>) -> Bytes {
    let mut rest = BytesMut::new();
    let count = disks.values().map(Vec::len).sum::<usize>();
    rest.put_u32_le(u32::try_from(count).expect("their number is bounded"));
    for (node, disks) in disks {
        for (incarnation, position) in disks {
            rest.put_u64_le(node.0);
            rest.put_u128_le(incarnation.0);
            position.encode_into(&mut rest);
        }
    }
    CELL.add_version_and_checksum(&rest)
}

fn decode_peer_positions(
    cell: Bytes,
) -> Result<BTreeMap<NodeId, Vec<(Incarnation, DiskHistoryPosition)>>, DecodeError> {
    let what = CELL.name;
    let mut rest = CELL.verify_and_unwrap(cell)?;
    let mut disks: BTreeMap<NodeId, Vec<(Incarnation, DiskHistoryPosition)>> = BTreeMap::new();
    for _ in 0..take_u32(&mut rest, what)? {
        let node = NodeId(take_u64(&mut rest, what)?);
        let incarnation = Incarnation(take_u128(&mut rest, what)?);
        disks
            .entry(node)
            .or_default()
            .push((incarnation, DiskHistoryPosition::decode_from(&mut rest, what)?));
    }
    expect_end(&rest, what, disks)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    const NODE: NodeId = NodeId(3);

    fn at(starts: u64, record: u64) -> DiskHistoryPosition {
        DiskHistoryPosition { starts, record }
    }

    /// The cell's layout does not drift; a damaged one is refused.
    #[test]
    fn golden_cell() {
        let disks = BTreeMap::from([(NODE, vec![(Incarnation(7), at(2, 258)), (Incarnation(1), at(1, 1))])]);
        let cell = encode_witnessed_positions(&disks);
        let first = [3, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
        assert_eq!((cell[0], &cell[5..9]), (1, &[2, 0, 0, 0][..]));
        assert_eq!(cell[9..33], first);
        assert_eq!(cell[33..49], [2, 0, 0, 0, 0, 0, 0, 0, 2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(decode_peer_positions(cell.clone()), Ok(disks));
        for bit in 0..cell.len() * 8 {
            let mut flipped = cell.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(decode_peer_positions(flipped.into()).is_err());
        }
        for length in 0..cell.len() {
            assert!(decode_peer_positions(cell.slice(..length)).is_err());
        }
    }

    /// A start is on the disk before its node is answered, records only once they are saved; each disk of a node is
    /// remembered by itself, and none ever goes back.
    #[tokio::test]
    async fn starts_outlast_the_process() {
        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        let witness = PeerDiskWitness::load(&disk).await.unwrap();
        let (present, other) = (Incarnation(7), Incarnation(8));
        assert_eq!(witness.record_disk_position(NODE, present, at(1, 5)).await.unwrap(), at(0, 0));
        assert_eq!(witness.record_disk_position(NODE, present, at(1, 9)).await.unwrap(), at(1, 5));
        let again = PeerDiskWitness::load(&disk).await.unwrap();
        assert_eq!(again.record_disk_position(NODE, present, at(0, 0)).await.unwrap(), at(1, 5));
        witness.save_peer_positions().await.unwrap();
        let again = PeerDiskWitness::load(&disk).await.unwrap();
        assert_eq!(again.record_disk_position(NODE, other, at(1, 1)).await.unwrap(), at(0, 0));
        assert_eq!(again.record_disk_position(NODE, present, at(0, 3)).await.unwrap(), at(1, 9));
        assert_eq!(again.record_disk_position(NODE, present, at(2, 3)).await.unwrap(), at(1, 9));
        assert_eq!(again.record_disk_position(NODE, present, at(2, 9)).await.unwrap(), at(2, 9));
    }

    /// Recorded positions are bounded, and the disk is written only after a change.
    #[tokio::test]
    async fn what_is_kept_is_bounded() {
        let disk = SimulatedDisk::new();
        let witness = PeerDiskWitness::load(&(Arc::new(disk.clone()) as Arc<dyn Disk>)).await.unwrap();
        for number in 0..10 {
            witness.record_disk_position(NODE, Incarnation(number), at(1, 1)).await.unwrap();
        }
        let written = disk.counters().operations;
        witness.record_disk_position(NODE, Incarnation(9), at(1, 1)).await.unwrap();
        witness.save_peer_positions().await.unwrap();
        assert_eq!(disk.counters().operations, written);
        assert_eq!(lock_mutex(&witness.known).disks[&NODE].len(), DISKS_MAX);
    }

    /// Nodes that start together share a write: reports received while the disk was busy are written together.
    #[tokio::test(start_paused = true)]
    async fn starts_share_a_write() {
        let disk = SimulatedDisk::new();
        let witness = PeerDiskWitness::load(&(Arc::new(disk.clone()) as Arc<dyn Disk>)).await.unwrap();
        let first = witness.writing.lock().await;
        let nodes = (1..=6)
            .map(|node| witness.record_disk_position(NodeId(node), Incarnation(node.into()), at(1, 1)));
        let reports = futures_util::future::join_all(nodes);
        let release = async {
            tokio::task::yield_now().await;
            drop(first);
        };
        let written = disk.counters().operations;
        let (reports, ()) = tokio::join!(reports, release);
        assert!(reports.into_iter().all(|before| before.unwrap() == at(0, 0)));
        assert_eq!(disk.counters().operations, written + 1);
        let again = PeerDiskWitness::load(&(Arc::new(disk) as Arc<dyn Disk>)).await.unwrap();
        assert_eq!(lock_mutex(&again.known).disks.len(), 6);
    }
}
