//! Which keys are attached to a lease: shards note it among what they keep for themselves, and all of them are asked.

use super::frontend::Frontend;
use crate::machine::{attached_in, attached_to};
use crate::request::{RequestOptions, Routed};
use crate::routing::router::Route;
use crate::service::KeyPlace;
use bytes::Bytes;
use proto::{Consistency, DEFAULT_SPACE, Error, Item, LeaseId, Operation, Reply, SpaceId};
use tokio::time::Instant;

/// How long the list may be, in bytes.
const BYTES_MAX: u32 = 1 << 20;

impl Frontend {
    /// See [`Service::keys_of_lease`](crate::Service::keys_of_lease). Asked once: a caller who hears that it is not known may ask
    /// another node.
    pub(super) async fn attached_keys(
        &self,
        lease: LeaseId,
        most: u32,
        deadline: Instant,
    ) -> Result<Vec<KeyPlace<String>>, Error> {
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
        let terms = RequestOptions {
            deadline,
            consistency: Consistency::Linearizable,
            request_id: lease.0.into(),
            space: SpaceId::SYSTEM,
            forward: true,
            after: None,
            author: None,
        };
        let Routed { answers, .. } = self.router.route(&[Item { stamp: None, operation: scan }], terms).await;
        let records = match answers[0].answer()? {
            Reply::Page { records, .. } => records,
            other => unreachable!("a scan is answered with a page, not {other:?}"),
        };
        let spaces = self.router.spaces.list();
        let place = |(space, key): (SpaceId, &[u8])| {
            let name = match space {
                SpaceId::DEFAULT => DEFAULT_SPACE,
                // A space that was dropped takes its keys along.
                _ => &spaces.live.get(&space)?.name,
            };
            Some(KeyPlace { space: name.to_owned(), key: Bytes::copy_from_slice(key) })
        };
        let attached = records.iter().map_while(|record| attached_in(record.key, lease));
        Ok(attached.filter_map(place).collect())
    }
}
