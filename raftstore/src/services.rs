//! Requests between nodes, apart from Raft's messages: this crate's service numbers, and the trait through which the host's
//! user adds more.

use crate::transport::relay::RELAY_SERVICE;
use crate::transport::{CallRejection, ECHO_SERVICE};
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::NodeId;
use std::time::Duration;

/// A follower asks its leader for a read index.
pub(crate) const READ_INDEX: u8 = 0;

/// An initial member asks another for its bootstrap record.
pub(crate) const FORMATION: u8 = 1;

/// A leader asks a node which replica of a group it has.
pub(crate) const REPLICA: u8 = 2;

/// A node reports whether it accepts new data.
pub(crate) const INTAKE: u8 = 3;

/// A node reports its disk position.
pub(crate) const POSITION: u8 = 4;

/// A replica that was down asks for its group's membership.
pub(crate) const MEMBERS: u8 = 5;

/// A node vouches for the quiescent groups that it leads.
pub(crate) const NODE_HEARTBEAT: u8 = ECHO_SERVICE;

/// A follower asks another member to confirm that their leader's process has crashed.
pub(crate) const CRASH: u8 = 7;

/// A follower that is short of memory or disk asks its leader for its size, or for a snapshot.
pub(crate) const CATCH_UP: u8 = 8;

/// A node asks another to pass a request on to a third.
pub(crate) const RELAY: u8 = RELAY_SERVICE;

/// A node measures a link's bandwidth; the reply is the request's body.
pub(crate) const BANDWIDTH_PROBE: u8 = 10;

/// A node asks whether it still leads the groups whose reads wait.
pub(crate) const LEADERSHIP_QUERY: u8 = 11;

/// A replica asks another for a value that its own disk has lost, or is slow to deliver.
pub(crate) const VALUE: u8 = 12;

/// Handles other nodes' requests on the request lane, apart from Raft's messages.
pub trait PeerRequestHandler: Send + Sync + 'static {
    /// Executes a request; `service` numbers from 16 are free. The future is dropped once `deadline` has passed.
    ///
    /// # Errors
    /// [`CallRejection`] if the request had no effect and will have none.
    fn call(
        &self,
        from: NodeId,
        service: u8,
        body: Bytes,
        deadline: Duration,
    ) -> BoxFuture<'static, Result<Bytes, CallRejection>>;
}
