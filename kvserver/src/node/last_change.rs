//! Looks up the record of a key's last change, which the key's shard keeps among its own keys.

use super::frontend::Frontend;
use crate::machine::last_change_key;
use crate::routing::settlement::settle_in;
use crate::service::{Answer, Call, LastChangeJson, Operation, Reply};
use access::display_key;
use bytes::Bytes;
use proto::request::LastChange;
use proto::{Code, Consistency, Error, Level, SpaceId};
use tokio::time::Instant;

impl Frontend {
    /// See [`Service::last_change`](crate::Service::last_change).
    pub(super) async fn look_up_last_change(
        &self,
        space: &str,
        key: Bytes,
        deadline: Instant,
        request_id: u128,
    ) -> Result<LastChangeJson, Error> {
        let id = self.space_named(space, deadline).await?;
        // The read applies the space's rules, and waits for a transaction that is about to change the key.
        let exists = match self.read_one(id, Operation::Get { key: key.clone() }, deadline, request_id).await
        {
            Ok(_) => true,
            Err(error) if error.code == Code::NotFound => false,
            Err(error) => return Err(error),
        };
        // A record's key does not hash to the shard that holds it, so a scan asks all shards.
        let start = Bytes::from(last_change_key(id, &key));
        let scan = Operation::Scan {
            prefix: start.slice(..1),
            after: None,
            start: start.clone(),
            limit: 1,
            bytes_max: u32::MAX,
        };
        let records = match self.read_one(SpaceId::SYSTEM, scan, deadline, request_id).await? {
            Reply::Page { records, .. } => records,
            other => unreachable!("a scan is answered with a page, not {other:?}"),
        };
        let Some(record) = records.first().filter(|record| record.key == start) else {
            let why = format!(
                "no record of who last changed {space}/{}: {}",
                display_key(&key),
                self.why_unrecorded(space, exists)
            );
            return Err(Error::new(Code::NotFound, why));
        };
        let LastChange { token, at_ms, version, revision } =
            proto::decode(&record.value).map_err(|error| {
                Error::new(Code::Internal, format!("the record of the last change is damaged: {error}"))
            })?;
        Ok(LastChangeJson {
            who: token,
            at_ms,
            deleted: version.is_none(),
            version: version.unwrap_or_default().0,
            revision: revision.0,
        })
    }

    fn why_unrecorded(&self, space: &str, key_exists: bool) -> &'static str {
        let audited = self.router.authenticator.audited_spaces().unwrap_or_default();
        if !audited.iter().any(|name| name == space) {
            "audit.writes does not name the space on this node"
        } else if self.router.level() < Level::AUDIT {
            "audit.writes takes effect after `flotilla upgrade finish`"
        } else if key_exists {
            "audit.writes was not in effect for the space when a node received that write"
        } else {
            "the key never existed, went with its TTL or lease, or was deleted without audit.writes or too long ago"
        }
    }

    async fn read_one(
        &self,
        space: SpaceId,
        operation: Operation,
        deadline: Instant,
        request_id: u128,
    ) -> Answer {
        let call = Call {
            operations: vec![operation],
            consistency: Consistency::Linearizable,
            deadline,
            request_id,
            idempotency_key: None,
            answer_bytes_max: usize::MAX,
        };
        let (mut answers, _) = settle_in(space, &*self.router, &self.stamps, self.router.shards, &call).await;
        answers.pop().expect("there is an answer for each operation")
    }
}
