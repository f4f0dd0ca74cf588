//! The presence task: keeps this node's names and room memberships in the cluster, on one lease.
//!
//! It is the node's only writer of these keys, and every write is conditional. It takes a name only if that is free or has the same
//! identity, writes a membership only while the name is held, and deletes only revisions that it wrote. So it is safe after a pause
//! of any length: if the lease has ended and another person has taken a name, it evicts this node's connections of that name.

use crate::names::ChatUser;
use crate::presence::{PresenceTracker, membership_key, nickname_key};
use crate::presence_state::{ConnectionPresence, NicknameClaimStatus};
use client::{Client, Code, Error, Lease, LeaseId, Value, WritePrecondition};
use futures_util::{StreamExt, TryFutureExt, TryStreamExt, stream};
use service_host::sleep_aligned;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The lease's TTL: a node's users expire if the node does not renew it within this time.
const LEASE_TTL: Duration = Duration::from_secs(10);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

/// The delay after the cluster did not answer.
const RETRY_DELAY: Duration = Duration::from_millis(300);

/// The most users whose keys the task writes concurrently.
const CONCURRENCY_MAX: usize = 32;

/// Writes the keys of one person, who may have several connections at this node.
struct UserPresenceWriter {
    client: Client,
    lease: LeaseId,
    speaker: ChatUser,
    connections: Vec<Arc<ConnectionPresence>>,
    /// The keys written on this lease, each with the condition that it is unchanged.
    written: BTreeMap<String, WritePrecondition>,
}

/// Runs until an error that a new lease cannot cure.
pub(crate) async fn run_presence_writer(presence: &PresenceTracker) -> Error {
    loop {
        // A lease costs a write at each renewal, so a node takes none before it has a user.
        while presence.named_connections().is_empty() {
            presence.changed.notified().await;
        }
        let Err(error) = run_on_one_lease(presence).await;
        let is_transient = matches!(
            error,
            Error::NotFound | Error::Indeterminate { .. } | Error::Rejected { code: Code::LeaseEnded, .. }
        );
        if !is_transient && !error.retryable() {
            return error;
        }
        // A write with an unknown outcome is on the old lease, and ends with it.
        tracing::debug!(%error, "cannot keep the chat's presence, retrying with a new lease");
        sleep(RETRY_DELAY).await;
    }
}

async fn run_on_one_lease(presence: &PresenceTracker) -> Result<Infallible, Error> {
    let lease = presence.client.lease(LEASE_TTL).await?;
    let id = lease.id();
    tokio::select! {
        failed = renew_lease(lease) => failed,
        failed = run_reconcile_loop(presence, id) => failed,
    }
}

async fn renew_lease(mut lease: Lease) -> Result<Infallible, Error> {
    loop {
        sleep_aligned(RENEWAL_INTERVAL).await;
        lease.keep_alive().await?;
    }
}

/// Makes the keys match the connections, whenever either changes.
async fn run_reconcile_loop(presence: &PresenceTracker, lease: LeaseId) -> Result<Infallible, Error> {
    let (mut writers, mut changes) =
        (BTreeMap::<ChatUser, UserPresenceWriter>::new(), presence.subscribe_to_changes());
    loop {
        writers.values_mut().for_each(|writer| writer.connections.clear());
        for connection in presence.named_connections() {
            let writer = writers.entry(connection.speaker.clone()).or_insert_with(|| UserPresenceWriter {
                client: presence.client.clone(),
                lease,
                speaker: connection.speaker.clone(),
                connections: Vec::new(),
                written: BTreeMap::new(),
            });
            writer.connections.push(connection);
        }
        // Departures come first, because they free names.
        let (gone, here): (Vec<_>, Vec<_>) =
            writers.values_mut().partition(|writer| writer.connections.is_empty());
        for batch in [gone, here] {
            let batch = stream::iter(batch).map(Ok);
            batch
                .try_for_each_concurrent(CONCURRENCY_MAX, |writer| {
                    writer
                        .reconcile_user_keys(presence)
                        .map_ok(|()| *presence.progressed_at.lock() = Instant::now())
                })
                .await?;
        }
        writers.retain(|_, writer| !writer.connections.is_empty());
        tokio::select! {
            () = presence.changed.notified() => {}
            Ok(()) = changes.changed() => {}
        }
    }
}

impl UserPresenceWriter {
    async fn reconcile_user_keys(&mut self, presence: &PresenceTracker) -> Result<(), Error> {
        let (name_key, mut keys) = (nickname_key(&self.speaker.nick), BTreeSet::new());
        for connection in &self.connections {
            keys.insert(name_key.clone());
            keys.extend(connection.rooms().iter().map(|room| membership_key(room, &self.speaker.nick)));
        }
        self.delete_keys_except(&keys).await?;
        if !keys.remove(&name_key) {
            return Ok(());
        }
        let is_confirmed = self.written.contains_key(&name_key)
            && presence.cached_value(&name_key).is_some_and(|identity| identity == self.speaker.identity)
            && self
                .connections
                .iter()
                .all(|connection| connection.nickname_status() != NicknameClaimStatus::Unconfirmed);
        if !is_confirmed {
            let status = self.claim_name(&name_key).await?;
            self.connections.iter().for_each(|connection| connection.set_status(status));
            if status == NicknameClaimStatus::Taken {
                return self.delete_keys_except(&BTreeSet::new()).await;
            }
        }
        for key in keys {
            let is_present = self.written.contains_key(&key)
                && (presence.cached_value(&key).is_some() || self.client.get(&key).await?.is_some());
            if !is_present {
                self.write_membership(&name_key, key).await?;
            }
        }
        Ok(())
    }

    /// Takes the name if it is free. If the same person has it on another lease, moves it to this one: the other node may be dead.
    async fn claim_name(&mut self, key: &str) -> Result<NicknameClaimStatus, Error> {
        let (identity, mut has_just_written) = (&self.speaker.identity, false);
        let mut retries = self.client.conflict_retries("claim a nickname");
        loop {
            retries.begin_attempt().await?;
            let found = self.client.get(key).await?;
            let unchanged = Value::unchanged(found.as_ref());
            match found {
                Some(found) if found.bytes != *identity => return Ok(NicknameClaimStatus::Taken),
                Some(_) if has_just_written => {
                    self.written.insert(key.to_owned(), unchanged);
                    return Ok(NicknameClaimStatus::Held(unchanged));
                }
                Some(_) if self.written.contains_key(key) => return Ok(NicknameClaimStatus::Held(unchanged)),
                _ => {}
            }
            let claim = self.client.transaction().when(key, unchanged).put_leased(key, identity, self.lease);
            has_just_written = claim.commit().await?.held;
        }
    }

    async fn write_membership(&mut self, name_key: &str, key: String) -> Result<(), Error> {
        let write = self.client.transaction().when_value(name_key, &self.speaker.identity);
        let marker = self.lease.to_string();
        if write.put_leased(&key, &marker, self.lease).commit().await?.held
            && let Some(found) = self.client.get(&key).await?.filter(|found| found.bytes == marker)
        {
            self.written.insert(key, Value::unchanged(Some(&found)));
        }
        Ok(())
    }

    async fn delete_keys_except(&mut self, wanted: &BTreeSet<String>) -> Result<(), Error> {
        let obsolete: Vec<_> = self.written.extract_if(.., |key, _| !wanted.contains(key)).collect();
        for (key, unchanged) in obsolete {
            self.client.transaction().when(&key, unchanged).delete(&key).commit().await?;
        }
        Ok(())
    }
}
