//! Answers HTTP-01 challenges. Anybody may ask, so a node's requests share one read at a time.
//!
//! The read is linearizable, so every node knows a challenge as soon as it is published. A domain that the mirror does not know
//! is looked up too, because the mirror may lag and a proxy may change the name. But most likely the challenge is an
//! application's own, so it does not wait for a cluster that is unavailable.

use crate::loader::CertificateMirror;
use crate::store::{CHALLENGES, RECORDS};
use client::Client;
use service_host::AcmeResponder;
use service_recipes::scan_prefix;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until, timeout};

/// Covers an election.
const ORDERED_DOMAIN_TIMEOUT: Duration = Duration::from_secs(8);
const OTHER_DOMAIN_TIMEOUT: Duration = Duration::from_millis(500);

/// How long other domains are not looked up after a failure.
const BYPASS_DURATION: Duration = Duration::from_secs(5);

const READ_INTERVAL_MIN: Duration = Duration::from_millis(50);

/// Key authorizations by token.
type AcmeChallengeAnswers = BTreeMap<String, String>;

pub(crate) fn responder(client: Client, mirror: Arc<CertificateMirror>) -> AcmeResponder {
    let reader = Arc::new(SharedChallengeReader::default());
    Box::new(move |domain, token| {
        let (reader, client, mut is_ordered) = (reader.clone(), client.clone(), false);
        mirror.records.each(RECORDS, |_, entry| {
            let mut domains = entry.value.renewal.iter().flat_map(|renewal| &renewal.domains);
            is_ordered |= domains.any(|ordered| ordered.eq_ignore_ascii_case(domain));
        });
        Box::pin(async move { reader.answer(&token, is_ordered, read_answers(&client)).await })
    })
}

async fn read_answers(client: &Client) -> Option<AcmeChallengeAnswers> {
    let mut answers = AcmeChallengeAnswers::new();
    for record in scan_prefix(client, CHALLENGES).await.ok()? {
        let token = String::from_utf8_lossy(&record.key[CHALLENGES.len()..]);
        answers.insert(token.into_owned(), String::from_utf8_lossy(&record.value).into_owned());
    }
    Some(answers)
}

#[derive(Default)]
struct SharedChallengeReader {
    /// When the last read began, and its result unless it failed or was cancelled.
    last_read: Mutex<Option<(Instant, Option<AcmeChallengeAnswers>)>>,
    failed_at: parking_lot::Mutex<Option<Instant>>,
}

impl SharedChallengeReader {
    /// Polls `read` only if no read has begun and succeeded since this call.
    async fn answer(
        &self,
        token: &str,
        is_ordered: bool,
        read: impl Future<Output = Option<AcmeChallengeAnswers>>,
    ) -> Option<String> {
        let arrived = Instant::now();
        if !is_ordered && self.failed_at.lock().is_some_and(|failed| arrived < failed + BYPASS_DURATION) {
            return None;
        }
        let lookup = async {
            let mut last_read = self.last_read.lock().await;
            match &*last_read {
                Some((began, Some(answers))) if arrived < *began => return Some(answers.get(token).cloned()),
                Some((began, _)) => sleep_until(*began + READ_INTERVAL_MIN).await,
                None => {}
            }
            let (_, answers) = last_read.insert((Instant::now(), None));
            *answers = read.await;
            answers.as_ref().map(|answers| answers.get(token).cloned())
        };
        let wait = if is_ordered { ORDERED_DOMAIN_TIMEOUT } else { OTHER_DOMAIN_TIMEOUT };
        let outcome = timeout(wait, lookup).await.ok().flatten();
        *self.failed_at.lock() = outcome.is_none().then(Instant::now);
        outcome.flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use futures_util::future::join_all;
    use std::cell::Cell;
    use std::future::pending;

    /// The answer is the read's number.
    async fn counted_read(reads: &Cell<u32>) -> Option<AcmeChallengeAnswers> {
        reads.set(reads.get() + 1);
        Some([("token".to_owned(), reads.get().to_string())].into())
    }

    /// Requests share a read, but none that began before them.
    #[tokio::test(start_paused = true)]
    async fn a_crowd_shares_a_fresh_read() {
        let (reader, reads) = (SharedChallengeReader::default(), Cell::new(0));
        for expected in ["1", "2", "3"] {
            let count = if expected == "1" { 1 } else { 1_000 };
            let answers =
                join_all((0..count).map(|_| reader.answer("token", false, counted_read(&reads)))).await;
            assert!(answers.iter().all(|answer| answer.as_deref() == Some(expected)));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_ordered_domains_wait_for_a_quorum() {
        let (reader, began) = (SharedChallengeReader::default(), Instant::now());
        assert_eq!(reader.answer("token", false, pending()).await, None);
        assert!(began.elapsed() < 2 * OTHER_DOMAIN_TIMEOUT);
        assert_eq!(reader.answer("token", false, pending()).now_or_never(), Some(None));
        let after_election = async {
            sleep_until(began + ORDERED_DOMAIN_TIMEOUT / 2).await;
            counted_read(&Cell::new(0)).await
        };
        assert!(reader.answer("token", true, after_election).await.is_some());
    }
}
