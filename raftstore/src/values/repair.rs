//! Reads a replica's values, and fetches those that its disk has lost from the group's other members.
//!
//! ```text
//! question   group u64 · the value's id
//! answer     the whole value; nothing if the member has no such revision of the key
//! ```

use super::read::{PinnedValue, ValueReadError, read_pinned};
use crate::consensus::state_machine::SharedStateMachine;
use crate::locks::lock_mutex;
use crate::machine::tiered::{ColdValue, ValueCaching};
use crate::services;
use crate::transport::{CallError, CallRejection, PeerTransport};
use crate::types::ServerMetricsReceiver;
use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use openraft::async_runtime::WatchReceiver;
use proto::{GroupId, NodeId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// The timeout for a member's answer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// How many values one caller fetches at once.
const FETCHES_MAX: usize = 8;

/// The members that did not answer, and that a caller does not ask again.
pub(super) type SilentMembers = Mutex<BTreeSet<NodeId>>;

/// See the [module](self).
#[derive(Clone)]
pub(crate) struct ValueReader {
    pub(crate) group: GroupId,
    pub(crate) node: NodeId,
    pub(crate) shared: Arc<SharedStateMachine>,
    pub(crate) transport: Arc<PeerTransport>,
    pub(crate) server_metrics: ServerMetricsReceiver,
}

impl ValueReader {
    /// Reads `values`, and returns those to memory that ask for it. Boxed, so that it is compiled only here.
    pub(crate) fn read_boxed<'a>(
        &'a self,
        values: &'a [PinnedValue],
    ) -> BoxFuture<'a, Vec<Result<Bytes, ValueReadError>>> {
        Box::pin(self.read(values))
    }

    async fn read(&self, values: &[PinnedValue]) -> Vec<Result<Bytes, ValueReadError>> {
        let mut results = read_pinned(values).await;
        self.replace_failures(values, &mut results, &SilentMembers::default()).await;
        let memory = &self.shared.values.store.memory;
        let returns = |(pinned, _): &(&PinnedValue, _)| match pinned.value.caching {
            ValueCaching::Never => false,
            ValueCaching::IfRoom => memory.has_spare_room(),
            ValueCaching::Always => memory.is_keeping_up(),
        };
        for (pinned, result) in values.iter().zip(&results).filter(returns) {
            if let Ok(bytes) = result {
                self.shared.update_values(|machine, _| machine.cache_value(&pinned.value, bytes));
            }
        }
        results
    }

    /// Replaces the errors among `results` by intact copies, where there are any; returns how many.
    pub(super) async fn replace_failures(
        &self,
        values: &[PinnedValue],
        results: &mut [Result<Bytes, ValueReadError>],
        silent: &SilentMembers,
    ) -> u64 {
        let failed = (0..values.len()).filter(|at| results[*at].is_err());
        let fetches = failed.map(|at| async move { (at, self.fetch(&values[at].value, silent).await) });
        let (mut fetched, mut replaced) = (stream::iter(Vec::from_iter(fetches)).buffered(FETCHES_MAX), 0);
        while let Some((at, copy)) = fetched.next().await {
            match (copy, &mut results[at]) {
                (Some(bytes), result) => (*result, replaced) = (Ok(bytes), replaced + 1),
                (None, Err(ValueReadError(why))) => {
                    let key = self.shared.read_values(|machine| machine.describe_value(&values[at].value.id));
                    *why = format!("{why}, and no other replica sent key {}", key.unwrap_or_default());
                }
                (None, Ok(_)) => {}
            }
        }
        replaced
    }

    /// The bytes at the value's location, if the machine has them in memory.
    pub(super) fn copy_from_memory(&self, value: &ColdValue) -> Option<Bytes> {
        let copy = self.shared.read_values(|machine| match machine.find_value(&value.id)? {
            (None, bytes) => bytes.get(..value.location.length as usize).map(Bytes::copy_from_slice),
            (Some(_), _) => None,
        });
        copy.flatten()
    }

    async fn fetch(&self, value: &ColdValue, silent: &SilentMembers) -> Option<Bytes> {
        if let Some(bytes) = self.copy_from_memory(value) {
            return Some(bytes);
        }
        let membership = self.server_metrics.borrow_watched().membership_config.clone();
        let members = Vec::from_iter(membership.membership().nodes().map(|(node, _)| NodeId(*node)));
        let (question, length) =
            (Bytes::from([&self.group.0.to_le_bytes(), &value.id[..]].concat()), value.location.length);
        for node in members {
            if node == self.node || lock_mutex(silent).contains(&node) {
                continue;
            }
            match self
                .transport
                .call_peer_service(node, "", services::VALUE, question.clone(), REPLY_TIMEOUT)
                .await
            {
                Ok(whole) if whole.len() >= length as usize => return Some(whole.slice(..length as usize)),
                Ok(_) | Err(CallError::Refused(CallRejection::Unavailable(_))) => {}
                Err(error) => {
                    tracing::debug!(group = %self.group, %node, %error, "a member did not send a value");
                    lock_mutex(silent).insert(node);
                }
            }
        }
        None
    }

    /// Answers another member from this node alone.
    ///
    /// # Errors
    /// If the value cannot be read here either.
    pub(crate) async fn serve(&self, id: &[u8]) -> Result<Bytes, CallRejection> {
        let found = self.shared.read_values(|machine| {
            let (location, rest) = machine.find_value(id)?;
            let pin = |location| self.shared.values.pin(ColdValue::new(id.to_vec(), location));
            Some((location.map(pin), rest.to_vec()))
        });
        let Some((pinned, rest)) = found.flatten() else { return Ok(Bytes::new()) };
        let head = read_pinned(pinned.as_slice()).await.pop().transpose();
        let head = head.map_err(|error| CallRejection::Unavailable(error.to_string()))?;
        Ok([&head.unwrap_or_default()[..], &rest].concat().into())
    }
}
