//! A machine that loses most of what it held, as when a shard moves away: its disk shrinks with it, though hardly
//! anything is written.

use crate::cluster::{AGREEMENT, Cluster, Settings, open_alone, wait_until};
use bytes::Bytes;
use proto::GroupId;
use raftstore::{ApplyContext, Disk, LoadError, Machine, MachineCopyId, SnapshotChunk};
use std::collections::BTreeMap;

pub const LADEN: GroupId = GroupId(8);

/// The bytes of each command.
const COMMAND_BYTES: usize = 1_000;

/// The number of commands that triggers a snapshot holding most of the data at that time: while data grows, each snapshot is
/// three times the previous one.
const COMMANDS: usize = 200;

/// A machine that holds filler bytes: as many as its commands contained since the last "drop". Its copies are small enough
/// to make in one step.
#[derive(Default)]
pub struct Ballast {
    bytes: usize,
    /// The bytes that each copy has produced.
    copies: BTreeMap<MachineCopyId, usize>,
}

impl Machine for Ballast {
    fn apply(&mut self, _: ApplyContext, command: &[u8]) -> Bytes {
        self.bytes = if command == b"drop" { 0 } else { self.bytes + command.len() };
        Bytes::new()
    }

    fn time_ms(&self) -> u64 {
        0
    }

    fn copy_bytes(&self) -> u64 {
        self.bytes as u64
    }

    fn copy_begin(&mut self) -> MachineCopyId {
        let id = MachineCopyId(self.copies.last_key_value().map_or(0, |(last, _)| last.0 + 1));
        self.copies.insert(id, 0);
        id
    }

    fn copy_next(&mut self, copy: MachineCopyId, bytes_max: usize) -> SnapshotChunk {
        let handed = self.copies.get_mut(&copy).unwrap();
        let bytes = vec![0; bytes_max.min(self.bytes - *handed)];
        *handed += bytes.len();
        SnapshotChunk { bytes, remaining: (self.bytes - *handed) as u64 }
    }

    fn copy_end(&mut self, copy: MachineCopyId) {
        self.copies.remove(&copy);
    }

    fn load(&mut self, piece: &[u8]) -> Result<(), LoadError> {
        self.bytes += piece.len();
        Ok(())
    }
}

/// Once a machine holds less than half of what its last snapshot takes, another is made, and the disk gets its space
/// back; the log alone would not have grown enough for one in a long time.
#[tokio::test(start_paused = true)]
async fn a_disk_shrinks_with_its_data() {
    let mut settings = Settings::new(1, 182);
    settings.raft.snapshot_log_bytes_min = 20_000;
    settings.raft.log_bytes_kept = 0;
    settings.storage.segment_bytes = 10_000;
    settings.storage.slack_bytes = 10_000;
    let cluster = Cluster::start(settings).await;
    cluster.leader().await;
    let group = open_alone(&cluster.node(1).host, LADEN, Ballast::default).await;
    for _ in 0..COMMANDS {
        group.propose(Bytes::from(vec![b'x'; COMMAND_BYTES])).await.unwrap();
    }
    wait_until("a snapshot of most that is there", AGREEMENT, || group.status().snapshot_bytes >= 100_000)
        .await;
    let disk = cluster.rack.disk(1);
    assert!(disk.bytes().unwrap() > 100_000);

    group.propose(Bytes::from_static(b"drop")).await.unwrap();
    let small = || group.status().snapshot_bytes < 1_000;
    wait_until("a snapshot of the little that is left", AGREEMENT, small).await;
    wait_until("the disk has its space back", AGREEMENT, || disk.bytes().unwrap() < 80_000).await;
    drop(group);
    cluster.end().await;
}
