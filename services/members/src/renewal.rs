//! Writes the keys of the senders that this node has received heartbeats from.
//!
//! Any heartbeat may extend a key that exists: the sender may depend on it, and a late one only delays the sender's removal.
//! Only a heartbeat that is certainly within its TTL may create one, so that a removed sender does not come back.

use crate::arrival::DatagramArrivalTime;
use crate::heartbeats::DueKeyRenewal;
use crate::node::MembershipServiceState;
use crate::record::{HeartbeatMemberRecord, MEMBERS_PREFIX};
use client::{Client, Error, Transaction, WritePrecondition};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt, stream};
use service_host::{Failure, Host, sleep_aligned};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

/// How often due renewals are collected.
const RENEWAL_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The maximum number of concurrent writes.
const CONCURRENT_WRITES_MAX: usize = 32;

/// A key lasts this much longer than its TTL, which covers the time from a last-moment heartbeat to its write.
const WRITE_GRACE: Duration = Duration::from_millis(500);

/// At most this many keys wait to be created. Further senders are tried again in the next round.
const CREATIONS_MAX: usize = 4_096;

/// The value and TTL to write to a sender's key.
struct MemberKeyWriteParams {
    id: String,
    value: Vec<u8>,
    ttl: Duration,
    arrival: DatagramArrivalTime,
}

/// Publishes received heartbeats by creating and extending their senders' keys.
pub(crate) async fn publish_heartbeats(ear: &MembershipServiceState, host: &Host) -> Result<(), Failure> {
    // Slow writes must not look like a pause.
    let tick = async {
        loop {
            ear.arrivals.lock().timestamp_datagram(|| host.pause_count());
            sleep_aligned(RENEWAL_POLL_INTERVAL).await;
        }
    };
    // A creation needs a lease, which another node may be slow to grant. Extensions must not wait for that.
    let (creations, mut queued) = mpsc::channel(CREATIONS_MAX);
    let create_all = stream::poll_fn(|context| queued.poll_recv(context)).for_each_concurrent(
        CONCURRENT_WRITES_MAX,
        async |write: MemberKeyWriteParams| {
            if let Err(error) = create_member_key(ear, host, &write).await {
                schedule_retry(ear, &write.id, &error);
            }
        },
    );
    tokio::select! {
        biased;
        never = tick => never,
        never = write_renewals(ear, host, &creations) => never,
        () = create_all => unreachable!("this function holds the sender"),
    }
}

async fn write_renewals(
    ear: &MembershipServiceState,
    host: &Host,
    creations: &mpsc::Sender<MemberKeyWriteParams>,
) -> Result<(), Failure> {
    // Each group has its own rounds, so that one without a quorum does not let the others' keys expire.
    let (client, mut busy, mut rounds) = (host.space(), BTreeSet::new(), FuturesUnordered::new());
    let mut next_poll = Instant::now();
    loop {
        tokio::select! {
            biased;
            Some(group) = rounds.next() => {
                busy.remove(&group);
                continue;
            }
            () = sleep_until(next_poll) => next_poll = sleep_aligned(RENEWAL_POLL_INTERVAL).deadline(),
        }
        let mut by_group: BTreeMap<_, Vec<_>> = BTreeMap::new();
        let may_renew = |id: &str| !busy.contains(&client.group_of(member_key(id)));
        let due = ear.heartbeats.lock().take_due_renewals(Instant::now(), may_renew);
        for renewal in due {
            by_group.entry(client.group_of(member_key(&renewal.id))).or_default().push(renewal);
        }
        for (group, renewals) in by_group {
            busy.insert(group);
            rounds.push(renew_all(ear, host, creations, renewals).map(move |()| group));
        }
    }
}

async fn renew_all(
    ear: &MembershipServiceState,
    host: &Host,
    creations: &mpsc::Sender<MemberKeyWriteParams>,
    renewals: Vec<DueKeyRenewal>,
) {
    let renew = async |renewal: DueKeyRenewal| match renew_member(ear, host, &renewal).await {
        Ok(None) => {}
        Ok(Some(write)) => {
            if creations.try_send(write).is_err() {
                ear.heartbeats.lock().retry_renewal(&renewal.id);
            }
        }
        Err(error) => schedule_retry(ear, &renewal.id, &error),
    };
    stream::iter(renewals).for_each_concurrent(CONCURRENT_WRITES_MAX, renew).await;
}

fn member_key(id: &str) -> String {
    format!("{MEMBERS_PREFIX}{id}")
}

fn schedule_retry(ear: &MembershipServiceState, id: &str, error: &Error) {
    tracing::warn!(id, %error, "cannot renew a member's key; retrying");
    ear.heartbeats.lock().retry_renewal(id);
}

/// Extends a sender's key; returns the write if the key does not exist.
async fn renew_member(
    ear: &MembershipServiceState,
    host: &Host,
    renewal: &DueKeyRenewal,
) -> Result<Option<MemberKeyWriteParams>, Error> {
    let DueKeyRenewal { id, stats: heard, is_new, arrival } = renewal;
    let (client, mut noted) =
        (host.space(), HeartbeatMemberRecord { node: host.node().0, heard: heard.clone() });
    if *is_new
        && let Some(before) = client.get(member_key(id)).await?
        && let Ok(before) = serde_json::from_slice::<HeartbeatMemberRecord>(&before.bytes)
    {
        // Another node received its heartbeats until now, or this node did before a restart.
        ear.heartbeats.lock().resume_stats(id, &before.heard);
        noted.heard.for_ms += before.heard.for_ms;
    }
    let value = serde_json::to_vec(&noted).expect("strings and numbers are always JSON");
    let write = MemberKeyWriteParams {
        id: id.clone(),
        value,
        ttl: Duration::from_millis(heard.ttl_ms),
        arrival: *arrival,
    };
    let extension = put_member_key(&client, &write).when(member_key(id), WritePrecondition::Present);
    Ok((!extension.commit().await?.held).then_some(write))
}

/// Every write grants the whole TTL: a heartbeat that may have waited through a pause may also have just arrived.
fn put_member_key(client: &Client, write: &MemberKeyWriteParams) -> Transaction {
    client.transaction().put_for(member_key(&write.id), &write.value, write.ttl + WRITE_GRACE)
}

/// Creates a sender's key, unless its heartbeat may have expired.
async fn create_member_key(
    ear: &MembershipServiceState,
    host: &Host,
    write: &MemberKeyWriteParams,
) -> Result<(), Error> {
    let client = host.space();
    let time_left = || ear.arrivals.lock().time_left(write.arrival, write.ttl, || host.pause_count());
    let Some(left) = time_left() else { return Ok(()) };
    // The write may be applied arbitrarily late. This lease is its deadline, and has started by the second check.
    let deadline = client.lease_near(member_key(&write.id), left + WRITE_GRACE).await?;
    // This makes the host count a pause that no local clock has shown.
    host.fresh_time().await?;
    if time_left().is_some() {
        put_member_key(&client, write).while_alive(deadline.id()).commit().await?;
    }
    Ok(())
}
