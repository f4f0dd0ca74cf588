//! Machines that panic: their group fails, with the reason, and the node with it.

use crate::cluster::{Cluster, ELECTION, SECOND, Settings, open_alone};
use bytes::Bytes;
use proto::GroupId;
use raftstore::{ApplyContext, FatalNodeError, LoadError, Machine, MachineCopyId, SnapshotChunk};
use tokio::time::timeout;

const FRAGILE: GroupId = GroupId(7);

/// The operation in which a machine panics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Breaks {
    Applying,
    Beginning,
    Copying,
}

/// A machine that breaks at the command "break", or while it is copied.
struct Fragile {
    breaks: Breaks,
}

impl Machine for Fragile {
    fn apply(&mut self, _: ApplyContext, command: &[u8]) -> Bytes {
        assert!(self.breaks != Breaks::Applying || command != b"break", "cannot apply");
        Bytes::new()
    }

    fn time_ms(&self) -> u64 {
        0
    }

    fn copy_bytes(&self) -> u64 {
        0
    }

    fn copy_begin(&mut self) -> MachineCopyId {
        assert!(self.breaks != Breaks::Beginning, "cannot begin");
        MachineCopyId(0)
    }

    fn copy_next(&mut self, _: MachineCopyId, _: usize) -> SnapshotChunk {
        assert!(self.breaks != Breaks::Copying, "cannot copy");
        SnapshotChunk::default()
    }

    fn copy_end(&mut self, _: MachineCopyId) {}

    fn load(&mut self, _: &[u8]) -> Result<(), LoadError> {
        Ok(())
    }
}

/// A machine's panic, while applying a command or while being copied for a snapshot, fails its group and the node with the
/// panic's message; nothing that waits for the group hangs afterwards.
#[tokio::test(start_paused = true)]
async fn a_panic_of_a_machine_fails_the_node() {
    let places = [
        (Breaks::Applying, "cannot apply"),
        (Breaks::Beginning, "cannot begin"),
        (Breaks::Copying, "cannot copy"),
    ];
    for (breaks, reason) in places {
        let cluster = Cluster::start(Settings::new(1, 170).with_snapshots()).await;
        cluster.leader().await;
        let group = open_alone(&cluster.node(1).host, FRAGILE, move || Fragile { breaks }).await;
        for _ in 0..10 {
            let command = Bytes::from(vec![b'x'; 100]);
            timeout(SECOND, group.propose(command)).await.expect("a proposal is answered").ok();
        }
        if breaks == Breaks::Applying {
            let result = timeout(SECOND, group.propose(Bytes::from_static(b"break"))).await;
            assert!(result.expect("the one that broke it is answered, too").is_err());
        }
        let fatal = cluster.node(1).failure(ELECTION).await.expect("a node whose machine panics stops");
        let says = |why: &str| why.contains("panicked") && why.contains(reason);
        assert!(
            matches!(&fatal, FatalNodeError::Group { group, why } if *group == FRAGILE && says(why)),
            "{breaks:?}: {fatal}"
        );
        let result = timeout(SECOND, group.propose(Bytes::from_static(b"late"))).await;
        assert!(result.expect("a group that failed answers").is_err());
        drop(group);
        // No task of it outlives the node.
        cluster.end().await;
    }
}
