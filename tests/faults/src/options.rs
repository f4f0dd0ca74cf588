//! What a run may vary.

use crate::calls::Reads;
use crate::schedule::Kind;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The usual [`Options::rest_max`].
pub const REST_MAX: Duration = Duration::from_millis(40);

/// How the links between nodes are made.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NetworkChoice {
    /// Namespaces where they can be made, else proxies.
    #[default]
    Auto,
    /// Namespaces, or no run.
    Namespaces,
    /// Proxies.
    Proxies,
}

/// The options of a run.
#[derive(Clone, Debug)]
pub struct Options {
    /// The seed of the schedule and of each client's choices.
    pub seed: u64,
    /// How long faults are inflicted.
    pub length: Duration,
    /// How many clients.
    pub clients: u64,
    /// How many clients beside, which rely on each other by transactions, leases and sequences.
    pub agreed: u64,
    /// The longest that a client rests between two calls. Those beside rest two and a half times as long.
    pub rest_max: Duration,
    /// How many first members, from 3.
    pub nodes: u64,
    /// How many data groups at first.
    pub groups: u32,
    /// How many replicas at first.
    pub replicas: u32,
    /// Which faults.
    pub kinds: Vec<Kind>,
    /// The time between two faults, about.
    pub pace: Duration,
    /// How fresh reads must be.
    pub reads: Reads,
    /// How the links are made.
    pub network: NetworkChoice,
    /// The binary under test; it is copied, so that it may be built anew meanwhile.
    pub binary: PathBuf,
    /// Where the history, the logs and what is wrong go.
    pub folder: PathBuf,
}

impl Options {
    /// Five clients of each sort on three nodes with two groups, for 20 s, with a fault about every second.
    pub fn small(binary: &Path, folder: &Path) -> Self {
        Self {
            seed: 0,
            length: Duration::from_secs(20),
            clients: 5,
            agreed: 5,
            rest_max: REST_MAX,
            nodes: 3,
            groups: 2,
            replicas: 3,
            kinds: Kind::ALL.to_vec(),
            pace: Duration::from_secs(1),
            reads: Reads::Linearizable,
            network: NetworkChoice::Auto,
            binary: binary.to_owned(),
            folder: folder.to_owned(),
        }
    }
}
