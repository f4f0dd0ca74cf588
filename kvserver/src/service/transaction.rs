//! A transaction as the coordinator executes it, and its limits.

use proto::LeaseId;
use proto::request::{KeyAction, KeyPlace, KeyTest};
use tokio::time::Instant;

/// The most leases that a transaction may rest on, conditions that it may have, and actions in each of its two lists.
pub const TRANSACTION_ACTIONS_MAX: usize = 1_024;

/// The same for the services in a node. Each shard's part must still fit one log entry.
pub const BULK_ACTIONS_MAX: usize = 1 << 18;

/// The most bytes of keys and values in the actions of such a transaction, unless `batch_bytes_max` is higher.
pub const BULK_BYTES_MAX: usize = 24 << 20;

/// A transaction to carry out: where all conditions hold, `then`, else `otherwise`, at one moment.
#[derive(Clone, Debug)]
pub struct Transaction<S = Option<String>> {
    /// Leases that must be alive for anything to be done.
    pub leases: Vec<LeaseId>,
    /// What must hold.
    pub conditions: Vec<(KeyPlace<S>, KeyTest)>,
    /// What to do where it does. No key is changed twice.
    pub then: Vec<KeyAction<S>>,
    /// What to do where it does not. No key is changed twice.
    pub otherwise: Vec<KeyAction<S>>,
    /// When to have answered.
    pub deadline: Instant,
    /// The id that goes through answers, logs and traces of every node that it touches.
    pub request_id: u128,
}
