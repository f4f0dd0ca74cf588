//! Network partitions. Cuts are counted, so overlapping faults can end one at a time.

use crate::cluster::SimulatedCluster;
use raftstore::SimulatedNetwork;

impl SimulatedCluster {
    /// Drops what the host `from` sends to the host `to`.
    pub fn cut(&self, from: &str, to: &str) {
        *self.lock().cuts.entry((from.to_owned(), to.to_owned())).or_default() += 1;
        self.network.cut(from, to);
    }

    /// Takes back one [`cut`](Self::cut) of each link. The network can only heal as a whole, so this also ends the cuts and
    /// blocks that were made directly on it.
    pub fn mend(&self, links: &[(String, String)]) {
        let mut state = self.lock();
        for link in links {
            if let Some(count) = state.cuts.get_mut(link) {
                *count = count.saturating_sub(1);
            }
        }
        state.cuts.retain(|_, count| *count > 0);
        self.network.heal();
        state.cuts.keys().for_each(|(from, to)| self.network.cut(from, to));
    }

    /// Ends all cuts and blocks.
    pub fn heal(&self) {
        self.lock().cuts.clear();
        self.network.heal();
    }

    /// Cuts the links between two sets of nodes, in both directions.
    pub fn separate(&self, side: &[u64], others: &[u64]) {
        self.links_between(side, others).iter().for_each(|(from, to)| self.cut(from, to));
    }

    /// Cuts `side` off from the other founders. Clients still reach it.
    pub fn partition(&self, side: &[u64]) {
        self.separate(side, &self.founders_except(side));
    }

    /// Takes back one [`partition`](Self::partition).
    pub fn reconnect(&self, side: &[u64]) {
        self.mend(&self.links_between(side, &self.founders_except(side)));
    }

    /// Drops what the other founders send to a node. Its own messages still arrive.
    pub fn deafen(&self, node: u64) {
        for other in self.founders_except(&[node]) {
            self.cut(&self.config.host(other), &self.config.host(node));
        }
    }

    /// Whether the cuts let a node talk with a majority of `among`, itself included.
    pub fn reaches_majority(&self, node: u64, among: &[u64]) -> bool {
        let state = self.lock();
        let is_cut =
            |other| self.links_between(&[node], &[other]).iter().any(|link| state.cuts.contains_key(link));
        among.iter().filter(|other| !is_cut(**other)).count() > among.len() / 2
    }

    /// The founders that are not among `nodes`.
    pub fn founders_except(&self, nodes: &[u64]) -> Vec<u64> {
        self.founders().filter(|other| !nodes.contains(other)).collect()
    }

    fn links_between(&self, side: &[u64], others: &[u64]) -> Vec<(String, String)> {
        let pairs =
            side.iter().flat_map(|&one| others.iter().flat_map(move |&other| [(one, other), (other, one)]));
        pairs.map(|(from, to)| (self.config.host(from), self.config.host(to))).collect()
    }
}

/// Breaks the connections that one host makes to another; if `is_silent`, by dropping their packets.
pub fn block_connections(network: &SimulatedNetwork, from: &str, to: &str, is_silent: bool) {
    if is_silent {
        network.drop_connections(from, to);
    } else {
        network.reject(from, to);
        network.reset(from, to);
    }
}
