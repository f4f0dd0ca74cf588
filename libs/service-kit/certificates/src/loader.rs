//! Keeps this node's listeners and gauges in step with the records. While the cluster is unreachable, the last set stays.

use crate::api::{CertificateState, CertificateStatus};
use crate::record::{CertificateRecord, IssuedCertificate};
use crate::sealing::{SealedSecret, SealingKey, SigningKeyLoader};
use crate::store::{CertificateStore, RECORDS, record_name};
use client::{Client, Consistency};
use service_host::prometheus_client::metrics::gauge::Gauge;
use service_host::{Failure, Host, VisitorCertificate};
use service_recipes::{Mirror, from_json, scan_prefix};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// The pause after an incomplete load. A node that starts also waits this long for a leader, before it reads any replica.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

const GAUGE_INTERVAL: Duration = Duration::from_secs(30);

/// A node's copy of all records.
pub(crate) struct CertificateMirror {
    pub(crate) records: Mirror<CertificateRecord>,
    is_loaded: AtomicBool,
}

impl Default for CertificateMirror {
    fn default() -> Self {
        Self { records: Mirror::new(|record| from_json(&record.value)), is_loaded: AtomicBool::new(false) }
    }
}

impl CertificateMirror {
    /// Whether the listeners have got their certificates.
    pub(crate) fn is_loaded(&self) -> bool {
        self.is_loaded.load(Ordering::Acquire)
    }

    pub(crate) fn len(&self) -> usize {
        let mut count = 0;
        self.records.each(RECORDS, |_, _| count += 1);
        count
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Asks the cluster only for the time, and only if there are certificates.
    pub(crate) async fn statuses(&self, host: &Host) -> Result<Vec<CertificateStatus>, client::Error> {
        let mut statuses = Vec::new();
        if self.is_loaded() && !self.is_empty() {
            let (now_ms, key) = (host.cluster_time().await?.agreed_unix_ms(), SealingKey::of_node(host));
            self.records.each(RECORDS, |record_key, entry| {
                statuses.push(CertificateStatus::new(
                    record_name(record_key),
                    &entry.value,
                    key.as_ref(),
                    now_ms,
                ));
            });
        }
        Ok(statuses)
    }
}

#[derive(Clone, Default)]
pub(crate) struct CertificateGauges {
    expiring: Gauge,
    unusable: Gauge,
    failing: Gauge,
}

impl CertificateGauges {
    pub(crate) fn register(host: &Host) -> Self {
        let gauges = Self::default();
        host.register_metric(
            "expiring",
            "Certificates for visitors that expire soon",
            gauges.expiring.clone(),
        );
        host.register_metric(
            "unusable",
            "Certificates for visitors that are expired or locked",
            gauges.unusable.clone(),
        );
        host.register_metric(
            "failing",
            "Certificates for visitors whose last order failed",
            gauges.failing.clone(),
        );
        gauges
    }

    async fn keep_current(&self, host: &Host, mirror: &CertificateMirror) -> Infallible {
        let mut changes = mirror.records.changes();
        loop {
            if let Ok(statuses) = mirror.statuses(host).await {
                let count = |matches: fn(&CertificateStatus) -> bool| {
                    statuses.iter().filter(|it| matches(it)).count() as i64
                };
                self.expiring.set(count(|it| it.state == CertificateState::Expiring));
                self.unusable.set(count(|it| {
                    matches!(it.state, CertificateState::Expired | CertificateState::Locked)
                }));
                self.failing.set(count(|it| it.last_error.is_some()));
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = sleep(GAUGE_INTERVAL) => {}
            }
        }
    }
}

pub(crate) async fn keep_loaded(
    host: Host,
    key_loader: SigningKeyLoader,
    gauges: CertificateGauges,
) -> Result<(), Failure> {
    let (mirror, client) = (host.shared::<CertificateMirror>(), CertificateStore::new(&host).client);
    let mut loader = CertificateLoader {
        host: &host,
        mirror: &mirror,
        client: &client,
        key_loader,
        parsed: BTreeMap::new(),
    };
    tokio::select! {
        biased;
        // First, so that it sees the mirror's first change.
        never = loader.run() => match never {},
        error = mirror.records.follow(&client, RECORDS) => Err(error.into()),
        never = gauges.keep_current(&host, &mirror) => match never {},
    }
}

struct CertificateLoader<'a> {
    host: &'a Host,
    mirror: &'a CertificateMirror,
    client: &'a Client,
    key_loader: SigningKeyLoader,
    /// The served certificates by their sealed keys, whose nonces make them unique.
    parsed: BTreeMap<SealedSecret, VisitorCertificate>,
}

impl CertificateLoader<'_> {
    async fn run(&mut self) -> Infallible {
        let (mut changes, mut is_complete) = (self.mirror.records.changes(), false);
        loop {
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = sleep(RETRY_INTERVAL), if !is_complete => {}
            }
            is_complete = self.load().await.unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot load the certificates for visitors, retrying");
                false
            });
        }
    }

    /// Returns `false` if the signing key is missing, which a restore may still bring, or if the space may still appear.
    async fn load(&mut self) -> Result<bool, Failure> {
        if !self.mirror.records.is_known() && self.client.is_space_unknown_locally() {
            // Most likely there are no certificates, so no visitor waits. But the node may not have heard from the controller yet.
            self.host.visitor_certificates().replace(Vec::new());
            return Ok(false);
        }
        let all = self.read_issued().await?;
        if !all.is_empty() {
            (self.key_loader)(false).await?;
        }
        let (key, mut previous) = (SealingKey::of_node(self.host), std::mem::take(&mut self.parsed));
        // In the order of their names, so that all nodes choose alike.
        let mut served = Vec::new();
        for issued in &all {
            let parse = || {
                VisitorCertificate::from_pem(issued.chain.as_bytes(), &key.as_ref()?.open(&issued.key)?).ok()
            };
            if let Some(certificate) = previous.remove(&issued.key).or_else(parse) {
                served.push(certificate.clone());
                self.parsed.insert(issued.key.clone(), certificate);
            }
            tokio::task::consume_budget().await;
        }
        self.host.visitor_certificates().replace(served);
        self.mirror.is_loaded.store(true, Ordering::Release);
        Ok(key.is_some() || all.is_empty())
    }

    async fn read_issued(&self) -> Result<Vec<IssuedCertificate>, Failure> {
        let mut all = Vec::new();
        if self.mirror.records.is_known() {
            self.mirror.records.each(RECORDS, |_, entry| all.extend(entry.value.issued.clone()));
        } else {
            let any_replica = self.client.with_consistency(Consistency::Stale { lag_ms_max: None });
            let records = timeout(RETRY_INTERVAL, scan_prefix(&any_replica, RECORDS)).await??;
            all.extend(
                records.iter().filter_map(|record| from_json::<CertificateRecord>(&record.value)?.issued),
            );
        }
        Ok(all)
    }
}
