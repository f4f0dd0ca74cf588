//! Which keys are attached to a lease: shards note it among what they keep for themselves, and all of them are asked.

use super::frontend::Frontend;
use crate::machine::{attached_in, attached_to};
use crate::request::{RequestOptions, Routed, space_name};
use crate::routing::router::Route;
use crate::service::KeyPlace;
use bytes::Bytes;
use proto::{Error, Item, LeaseId, Operation, Reply, SpaceId, request};
use tokio::time::Instant;

/// How long the list may be, in bytes.
const BYTES_MAX: u32 = 1 << 20;

impl Frontend {
    /// Asks once: a caller who gets `unavailable` may ask another node.
    pub(super) async fn attached_keys(
        &self,
        lease: LeaseId,
        most: u32,
        deadline: Instant,
    ) -> Result<request::Reply, Error> {
        let start = attached_to(lease);
        // The number of a lease may look like a name in braces, by which one shard would be taken for all: it is no part of the
        // prefix.
        let scan = Operation::Scan {
            prefix: &start[..1],
            after: None,
            start: &start,
            limit: most,
            bytes_max: BYTES_MAX,
        };
        let terms = RequestOptions::new(SpaceId::SYSTEM, deadline, lease.0.into());
        let Routed { answers, .. } = self.router.route(&[Item { stamp: None, operation: scan }], terms).await;
        let records = match answers[0].answer()? {
            Reply::Page { records, .. } => records,
            other => unreachable!("a scan is answered with a page, not {other:?}"),
        };
        let spaces = self.router.spaces.list();
        let place = |(space, key): (SpaceId, &[u8])| {
            // A space that was dropped takes its keys along.
            Some(KeyPlace { space: space_name(&spaces, space)?.to_owned(), key: Bytes::copy_from_slice(key) })
        };
        let attached = records.iter().map_while(|record| attached_in(record.key, lease));
        Ok(request::Reply::Keys(attached.filter_map(place).collect()))
    }
}
