//! Sends an operator's request to whichever member leads a group.

use crate::routing::router::GroupRequestRouter;
use crate::routing::routes::RoutingTable;
use bincode::BorrowDecode;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use proto::{Code, Error, GroupId};
use raftstore::{CallError, CallRejection};
use std::collections::BTreeSet;
use tokio::time::Instant;

impl GroupRequestRouter {
    /// Asks each member of `group` once, the likely leader first, until one answers a `T` or an error that `is_final`.
    /// `local_reply` is awaited in the place of a call to this node.
    pub(crate) async fn call_leader<T: for<'a> BorrowDecode<'a, ()>>(
        &self,
        group: GroupId,
        (service, request): (u8, &Bytes),
        mut local_reply: BoxFuture<'_, Result<Bytes, CallRejection>>,
        is_final: fn(&Code) -> bool,
        deadline: Instant,
    ) -> Result<T, Error> {
        let map = self.routes.cluster_map()?;
        let (mut tried, mut why) = (BTreeSet::new(), "it is not on the map".to_owned());
        let mut first = self.locally_known_leader(group);
        while let Some(node) = first.take().or_else(|| self.routes.next_node_to_try(&map, group, &tried)) {
            tried.insert(node);
            let reply = if node == self.host.node() {
                (&mut local_reply).await.map_err(CallError::from)
            } else {
                let address = RoutingTable::peer_address(&map, node).unwrap_or_default();
                let time = deadline.saturating_duration_since(Instant::now());
                self.call_member(group, (node, &address), (service, request.clone()), time).await
            };
            why = match reply.map(|reply| proto::decode::<Result<T, Error>>(&reply)) {
                Ok(Ok(Err(error))) if !is_final(&error.code) => error.message,
                Ok(Ok(result)) => return result,
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            };
        }
        Err(Error::new(Code::Unavailable, format!("{group} does not answer: {why}")))
    }
}
