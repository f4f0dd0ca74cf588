//! Sends a node the [restored keys](crate::restored_keys) that need an event or a timer. Neither is durable, and scans replace lost
//! timers, so a failure is only a warning.

use super::database::{DatabaseScope, RedisDatabase};
use crate::events::{EventClass, EventFlags};
use crate::head::KeyHeadRecord;
use crate::restored_keys::{RestoredKey, RestoredKeys};
use bytes::Bytes;
use client::Request;
use client::any_node::{AnyNode, FailureKind, NodeFailure, RetryPolicy};
use service_host::dataset::{DatasetWriter, ItemChange};
use std::cell::Cell;
use std::time::Duration;
use tokio::time::timeout;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// A request ends with the key that exceeds this size. Each counts its name and the overhead.
const REQUEST_BYTES: usize = 512 << 10;
const KEY_OVERHEAD_BYTES: usize = 80;

/// See the [module](self).
pub(super) struct RestoreAnnouncer<'a> {
    writer: &'a dyn DatasetWriter,
    database: &'a RedisDatabase,
    events: EventFlags,
    nodes: AnyNode,
    /// Until no node has answered.
    is_active: Cell<bool>,
}

impl<'a> RestoreAnnouncer<'a> {
    pub(super) fn new(
        writer: &'a dyn DatasetWriter,
        database: &'a RedisDatabase,
        events: EventFlags,
    ) -> Self {
        let nodes =
            AnyNode::new(writer.target().client.cached_cluster().nodes.iter().map(|node| node.http.clone()));
        Self {
            writer,
            database,
            events,
            nodes,
            is_active: Cell::new(database.scope != DatabaseScope::InProcess),
        }
    }

    /// What a node must know of a key that gets this head, if anything.
    pub(super) fn notice(&self, change: &ItemChange, head: Option<&KeyHeadRecord>) -> Option<RestoredKey> {
        let deadline_ms = head.and_then(|head| match self.events.selects(EventClass::Expired) {
            true => head.first_deadline_ms(),
            false => head.first_field_deadline_ms(),
        });
        let has_event = self.events.selects(EventClass::Generic) || self.events.selects(EventClass::NewKey);
        (has_event || deadline_ms.is_some()).then(|| RestoredKey {
            key: common::hex::encode(&change.name),
            existed: change.current.is_some(),
            exists: head.is_some(),
            deadline_ms,
        })
    }

    pub(super) async fn announce(&self, notices: Vec<RestoredKey>) {
        let mut notices = notices.into_iter();
        while notices.len() > 0 && self.is_active.get() {
            let (mut request, mut bytes) = (RestoredKeys { db: self.database.number(), keys: Vec::new() }, 0);
            while bytes < REQUEST_BYTES
                && let Some(notice) = notices.next()
            {
                bytes += notice.key.len() + KEY_OVERHEAD_BYTES;
                request.keys.push(notice);
            }
            let body = Bytes::from(serde_json::to_vec(&request).expect("strings and numbers encode"));
            let policy =
                RetryPolicy::lasting(REQUEST_TIMEOUT).unless(|round| round.all(FailureKind::Refused));
            if let Err(round) = self.nodes.request(policy, |address| self.post(address, body.clone())).await
                && self.is_active.replace(false)
            {
                self.writer.warn(&format!(
                    "Redis keys are restored without keyspace events, because no node accepts them: {round}"
                ));
            }
        }
    }

    async fn post(&self, address: &str, body: Bytes) -> Result<(), NodeFailure> {
        let path = format!("/v1/{}/restored-keys", self.database.service);
        let request = Request {
            address,
            path: &path,
            body: Some(body),
            request_id: rand::random(),
            timeout: REQUEST_TIMEOUT,
        };
        let response = timeout(REQUEST_TIMEOUT, self.writer.target().client.transport().send(request))
            .await
            .map_err(|_| FailureKind::Unavailable.because("no answer in time"))?
            .map_err(|error| FailureKind::Unreachable.because(error.to_string()))?;
        let kind = match response.status {
            204 => return Ok(()),
            status if client::any_node::is_transient_status(status) => FailureKind::Unavailable,
            _ => FailureKind::Refused,
        };
        Err(kind.because(format!("status {}", response.status)))
    }
}
