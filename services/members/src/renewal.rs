//! Writes the keys of the senders that this node has received heartbeats from.
//!
//! Any heartbeat may extend a key that exists: the sender may depend on it, and a late one only delays the sender's removal.
//! Only a heartbeat that is certainly within its TTL may create one, so that a removed sender does not come back.

use crate::beats::Renewal;
use crate::{Ear, HEARD, Noted};
use client::{Client, Error, Expect};
use futures_util::{StreamExt, stream};
use service_host::{Failure, Host};
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// How often is looked for senders that others are to be told of.
const PACE: Duration = Duration::from_millis(200);

/// So many keys are written at once.
const WRITES_AT_ONCE: usize = 32;

/// A key lasts this much longer than its TTL, which covers the time from a last-moment heartbeat to its write.
const WRITE_GRACE: Duration = Duration::from_millis(500);

/// Has everybody see who was heard from.
pub(crate) async fn note(ear: &Ear, host: &Host) -> Result<(), Failure> {
    // Slow writes must not look like a pause.
    let tick = async {
        loop {
            ear.backlog().observe(|| host.pause_count());
            sleep(PACE).await;
        }
    };
    tokio::select! {
        biased;
        never = tick => never,
        never = write_renewals(ear, host) => never,
    }
}

async fn write_renewals(ear: &Ear, host: &Host) -> Result<(), Failure> {
    let client = &host.space();
    loop {
        let renewals = ear.beats().news(Instant::now());
        let renew = async |renewal: Renewal| {
            if let Err(error) = note_one(client, ear, host, &renewal).await {
                tracing::warn!(id = renewal.id, %error, "others do not hear yet that somebody is alive");
                ear.beats().untold(&renewal.id);
            }
        };
        stream::iter(renewals).for_each_concurrent(WRITES_AT_ONCE, renew).await;
        sleep(PACE).await;
    }
}

async fn note_one(client: &Client, ear: &Ear, host: &Host, renewal: &Renewal) -> Result<(), Error> {
    let Renewal { id, heard, is_new, arrival } = renewal;
    let (key, mut noted) = (format!("{HEARD}{id}"), Noted { node: host.node().0, heard: heard.clone() });
    if *is_new
        && let Some(before) = client.get(&key).await?
        && let Ok(before) = serde_json::from_slice::<Noted>(&before.bytes)
    {
        // Another node has heard of it until now, or this one before it started anew.
        ear.beats().resume(id, &before.heard);
        noted.heard.for_ms += before.heard.for_ms;
    }
    let ttl = Duration::from_millis(heard.ttl_ms);
    let value = serde_json::to_vec(&noted).expect("strings and numbers are always JSON");
    let time_left = || ear.backlog().time_left(*arrival, ttl, || host.pause_count());
    loop {
        let extension =
            client.transaction().when(&key, Expect::Present).put_for(&key, &value, ttl + WRITE_GRACE);
        if extension.commit().await?.held {
            return Ok(());
        }
        let Some(left) = time_left() else { return Ok(()) };
        // A TTL would start when the write is applied, however late. A lease has started by the second check.
        let lease = client.lease_near(&key, left + WRITE_GRACE).await?;
        // This makes the host count a pause that no local clock has shown.
        host.fresh_time().await?;
        if time_left().is_none() {
            return Ok(());
        }
        let creation = client.transaction().when(&key, Expect::Absent).put_leased(&key, &value, lease.id());
        if creation.commit().await?.held {
            return Ok(());
        }
    }
}
