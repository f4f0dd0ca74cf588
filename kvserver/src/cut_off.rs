//! Detects that this node is *cut off*: its requests reach the leader of no group that serves shards.
//!
//! The node then sends its clients away, so a wrong verdict costs every client its connection, and a late one makes all of them
//! wait. The evidence that the node is in contact with the cluster is, cheapest first:
//!
//! 1. A leader has confirmed a forwarded request. A busy node needs nothing else.
//! 2. The node leads a group, and a quorum has answered it.
//! 3. A peer reports the same of itself. The probe takes the lane of forwarded requests, because a node that only hears its
//!    leaders cannot serve.
//!
//! An election is no evidence, but postpones the verdict: if a quorum of a group answers this node and hears no leader either,
//! no other node would serve the clients better.

mod detector;
mod monitor;
mod report;

pub(crate) use monitor::run_monitor;
pub(crate) use report::{CONTACT_SERVICE, serve_probe};
