//! One node's claim on a renewal. The claim is part of the record, so each write checks it atomically: a node that has slept, or
//! whose certificate was deleted or replaced meanwhile, changes nothing.

use crate::record::{AcmeRenewal, CLAIM_TTL_MS, CertificateRecord, RenewalClaim};
use crate::store::{CertificateStore, record_key};
use client::{Error, Value};
use service_host::{Failure, Host};
use service_recipes::{from_json, to_json};
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(CLAIM_TTL_MS / 3);

pub(crate) struct ClaimedRenewal {
    pub(crate) host: Host,
    pub(crate) store: CertificateStore,
    pub(crate) name: String,
    /// As it was when it was claimed.
    pub(crate) renewal: AcmeRenewal,
    token: u64,
}

impl ClaimedRenewal {
    /// `None` if the record is not due, or another node was first.
    pub(crate) async fn acquire(host: &Host, name: String) -> Result<Option<Self>, Error> {
        let store = CertificateStore::new(host);
        let now = host.fresh_time().await?;
        let Some(found) = store.client.get(record_key(&name)).await? else { return Ok(None) };
        let mut record: CertificateRecord = from_json(&found.bytes).unwrap_or_default();
        let (Some(0), Some(renewal)) = (record.due_in_ms(now), &mut record.renewal) else { return Ok(None) };
        let token = found.revision.0;
        renewal.claim = Some(RenewalClaim { token, until_ms: now.latest_ms() + CLAIM_TTL_MS });
        let renewal = renewal.clone();
        match store.client.put_if(record_key(&name), to_json(&record), Value::unchanged(Some(&found))).await {
            Ok(_) => Ok(Some(Self { host: host.clone(), store, name, renewal, token })),
            Err(Error::VersionMismatch { .. } | Error::NotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Extends the claim and applies `change`, or fails if the claim is lost.
    pub(crate) async fn update(
        &self,
        change: &(dyn Fn(&mut CertificateRecord) + Sync),
    ) -> Result<(), Failure> {
        let claim = RenewalClaim {
            token: self.token,
            until_ms: self.host.fresh_time().await?.latest_ms() + CLAIM_TTL_MS,
        };
        let fenced = |record: &mut CertificateRecord| {
            let is_held = record.is_claimed_by(claim.token);
            if is_held {
                record.renewal.get_or_insert_default().claim = Some(claim);
                change(record);
            }
            is_held
        };
        self.store
            .update(&self.name, &fenced)
            .await?
            .ok_or("another node or an admin has taken the certificate over")?;
        Ok(())
    }

    /// Sends heartbeats until one fails.
    pub(crate) async fn keep_alive(&self) -> Result<Infallible, Failure> {
        loop {
            sleep(HEARTBEAT_INTERVAL).await;
            self.update(&|_| {}).await?;
        }
    }
}
