//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `GossipPeerState`"]
pub use crate::GossipPeerState as Standing;

#[deprecated = "use `GossipEvent`"]
pub type Event = crate::GossipEvent;
#[deprecated = "use `GossipHandle`"]
pub type Gossip = crate::GossipHandle;
#[deprecated = "use `HeartbeatMemberRecord`"]
pub type Noted = crate::HeartbeatMemberRecord;
#[deprecated = "use `HeartbeatStats`"]
pub type Heard = crate::HeartbeatStats;
