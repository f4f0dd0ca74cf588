//! Three sentinels on a network that loses chosen probes.

use super::*;
use proptest::prelude::*;

const NODES: [u64; 3] = [0, 1, 2];

#[derive(Default)]
struct Sentinels {
    views: [MasterElection; 3],
    cut_off: Option<u64>,
}

fn address(node: u64) -> Option<AdvertisedAddress> {
    Some(AdvertisedAddress { host: format!("n{node}"), port: 6379 })
}

impl Sentinels {
    fn start() -> Self {
        let mut all = Self::default();
        NODES.into_iter().for_each(|node| all.reboot(node));
        assert_eq!(all.run(2, |_, _| true), [Some(0); 3]);
        all
    }

    fn reboot(&mut self, node: u64) {
        self.views[node as usize] =
            MasterElection { node, address: address(node), ..MasterElection::default() };
    }

    /// Returns the master that each node names at the end.
    fn run(&mut self, ticks: u32, reaches: impl Fn(u64, u64) -> bool) -> [Option<u64>; 3] {
        for node in (0..ticks).flat_map(|_| NODES) {
            let peers = Vec::from_iter(NODES.into_iter().filter(|peer| *peer != node));
            self.views[node as usize].tick(&peers, address(node).filter(|_| self.cut_off != Some(node)));
            for peer in peers.into_iter().filter(|peer| reaches(node, *peer)) {
                let status = self.views[peer as usize].status();
                self.views[node as usize].record_probe(peer, 0, ProbeOutcome::Status(status));
            }
        }
        self.views.each_ref().map(|view| view.master().map(|master| master.node))
    }
}

/// A silent master is replaced and names nobody itself. It takes no clients back when it returns or restarts.
#[test]
fn a_failover_is_final() {
    let (mut all, without_first) = (Sentinels::start(), |from, to| from != 0 && to != 0);
    assert_eq!(all.run(SILENT_TICKS_MAX - 1, without_first), [Some(0); 3]);
    assert_eq!(all.run(2, without_first), [None, Some(1), Some(1)]);
    assert_eq!(all.run(1, |_, _| true), [Some(1); 3]);
    all.reboot(0);
    assert_eq!(all.run(50, |_, _| true), [Some(1); 3]);
}

/// A master that reports itself cut off is replaced without a timeout.
#[test]
fn a_cut_off_master_resigns() {
    let mut all = Sentinels { cut_off: Some(0), ..Sentinels::start() };
    assert_eq!(all.run(1, |_, _| true), [None, Some(1), Some(1)]);
}

/// Neither a broken link to the master nor the isolation of another node moves clients.
#[test]
fn one_nodes_trouble_moves_nobody() {
    let mut all = Sentinels::start();
    assert_eq!(all.run(100, |from, to| from + to != 1), [Some(0); 3]);
    assert_eq!(all.run(15, |from, to| from != 1 && to != 1), [Some(0), None, Some(0)]);
    all.cut_off = Some(1);
    all.run(100, |from, to| from != 1 && to != 1);
    all.cut_off = None;
    assert_eq!(all.run(2, |_, _| true), [Some(0); 3]);
}

/// A node that still serves without most of its peers names a master again.
#[test]
fn a_minority_that_serves_takes_over() {
    let named = Sentinels::start().run(SILENT_TICKS_MAX + MINORITY_TICKS_MAX, |_, _| false);
    assert_eq!(named, NODES.map(Some));
}

/// A query waits for a sign of life of the master that is newer than the query.
#[test]
fn a_query_needs_a_fresh_probe() {
    let [master, mut view, _] = Sentinels::start().views;
    view.record_probe(0, 1, ProbeOutcome::Failed);
    assert!(master.can_answer(1) && !view.can_answer(1));
    view.record_probe(0, 1, ProbeOutcome::Status(master.status()));
    assert!(view.can_answer(1) && !view.can_answer(2));
}

proptest! {
    /// After any partitions, restarts and forced failovers, the nodes agree and keep their choice.
    #[test]
    fn nodes_converge(phases in proptest::collection::vec((1..40u32, 0..512u64, 0..9u64), 0..8)) {
        let mut all = Sentinels::start();
        for (ticks, links, action) in phases {
            all.run(ticks, |from, to| (links >> (3 * from + to)) & 1 == 1);
            match action {
                0..3 => all.reboot(action),
                3..6 => _ = all.views[action as usize - 3].force_failover(),
                _ => {}
            }
        }
        let named = all.run(3, |_, _| true);
        prop_assert!(named[0].is_some() && named == [named[0]; 3]);
        prop_assert_eq!(all.run(50, |_, _| true), named);
    }
}
