//! Finds the records that are due, and stores the outcome of each attempt. Every node runs this; a claim decides which one orders.

use crate::authority::AcmeHttpClient;
use crate::claim::ClaimedRenewal;
use crate::data_kind::RENEWAL;
use crate::loader::CertificateMirror;
use crate::order::{AcmeOrderAttempt, describe_error};
use crate::record::IssuedCertificate;
use crate::sealing::SealingKey;
use crate::store::{RECORDS, record_name};
use common::task::SpawnBoxed;
use service_host::{Failure, Host};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

/// Per node.
const CONCURRENT_ORDERS_MAX: usize = 4;

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The bounds of the time between two checks without a change. The clock may step at any time.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(500);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// How much of an authority's error is stored.
const ERROR_CHARS_MAX: usize = 1_000;

/// The message, and the wait that the authority has asked for.
type RenewalAttemptError = (String, Option<Duration>);

pub(crate) async fn renew_when_due(host: Host) -> Result<(), Failure> {
    let mirror = host.shared::<CertificateMirror>();
    let (mut changes, mut attempts) = (mirror.records.changes(), JoinSet::new());
    loop {
        let wait = start_due_attempts(&host, &mirror, &mut attempts).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot check for certificates to renew, retrying");
            CHECK_INTERVAL_MIN
        });
        tokio::select! {
            biased;
            Some(ended) = attempts.join_next() => ended?,
            changed = changes.changed() => changed?,
            () = sleep(wait.max(CHECK_INTERVAL_MIN)) => {}
        }
    }
}

/// Returns the time until the next record is due.
async fn start_due_attempts(
    host: &Host,
    mirror: &CertificateMirror,
    attempts: &mut JoinSet<()>,
) -> Result<Duration, client::Error> {
    if mirror.is_empty() {
        return Ok(CHECK_INTERVAL_MAX);
    }
    // Only an admin's request creates a signing key: a new one would keep that of a backup from being restored.
    let Some(key) = SealingKey::of_node(host) else { return Ok(CHECK_INTERVAL_MIN) };
    let (now, mut wait, mut due) = (host.cluster_time().await?, CHECK_INTERVAL_MAX, Vec::new());
    mirror.records.each(RECORDS, |record_key, entry| {
        let record = &entry.value;
        let is_requested = record.renewal.as_ref().is_some_and(|renewal| renewal.is_requested);
        let Some(due_in_ms) = record.due_in_ms(now).filter(|_| is_requested || !record.is_locked(Some(&key)))
        else {
            return;
        };
        wait = wait.min(Duration::from_millis(due_in_ms));
        if due_in_ms == 0 {
            due.push(record_name(record_key));
        }
    });
    for name in due {
        if attempts.len() >= CONCURRENT_ORDERS_MAX
            || !host.automation_pauses().begin_check(&RENEWAL).may_act().await
        {
            break;
        }
        let Some(claim) = ClaimedRenewal::acquire(host, name).await? else { continue };
        attempts.spawn_boxed(async move {
            if let Err(error) = attempt_and_record(&claim).await {
                tracing::info!(certificate = claim.name, %error, "this node stops ordering a certificate");
            }
        });
    }
    Ok(wait)
}

/// After an error the claim lapses, and any node continues the order.
async fn attempt_and_record(claim: &ClaimedRenewal) -> Result<(), Failure> {
    tracing::info!(
        certificate = claim.name,
        directory = claim.renewal.authority.directory,
        "ordering a certificate"
    );
    let key = SealingKey::of_node(&claim.host).ok_or("this node has no signing key")?;
    let outcome = tokio::select! {
        biased;
        lost = claim.keep_alive() => match lost? {},
        outcome = Box::pin(attempt(claim, &key)) => outcome,
    };
    let now_ms = claim.host.cluster_time().await?.agreed_unix_ms();
    match outcome {
        Ok(issued) => {
            claim.update(&|record| record.record_success(issued.clone(), now_ms)).await?;
            tracing::info!(certificate = claim.name, "stored a new certificate");
        }
        Err((error, retry_after)) => {
            let error: String = error.chars().filter(|it| !it.is_control()).take(ERROR_CHARS_MAX).collect();
            claim.update(&|record| record.record_failure(&error, retry_after, now_ms)).await?;
            tracing::warn!(
                certificate = claim.name,
                error,
                "the order of a certificate failed, see `flotilla cert show`"
            );
        }
    }
    Ok(())
}

async fn attempt(claim: &ClaimedRenewal, key: &SealingKey) -> Result<IssuedCertificate, RenewalAttemptError> {
    let http = AcmeHttpClient::new(claim.renewal.authority.directory_ca.as_deref())
        .map_err(|error| (error.to_string(), None))?;
    let order = AcmeOrderAttempt { claim, http: &http, key };
    let outcome =
        timeout(ATTEMPT_TIMEOUT, order.run()).await.unwrap_or(Err(instant_acme::Error::Timeout(None)));
    outcome.map_err(|error| (describe_error(&error), http.retry_after()))
}
