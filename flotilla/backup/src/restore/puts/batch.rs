//! Writes one batch of keys, as one transaction where possible. It reads only after a condition has failed.

use crate::error::{Error, Result};
use crate::restore::checkpoint::{self, superseded_error};
use crate::restore::shortage::retry_while_full;
use client::{Client, Code, Transaction, WritePrecondition};
use futures_util::future::try_join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// What a key's condition and its put take in a request, apart from names and the value.
const KEY_OVERHEAD_BYTES: usize = 24;

/// The wait before an unanswered transaction is sent again.
const RESEND_DELAY: Duration = Duration::from_millis(100);

/// A key as the cluster should get it, unless it exists.
pub(crate) struct RestoredKey {
    pub(crate) space: Arc<str>,
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
    pub(crate) ttl: Option<Duration>,
    pub(crate) version_min: u64,
}

impl RestoredKey {
    pub(super) fn request_bytes(&self) -> usize {
        2 * (self.space.len() + self.key.len()) + self.value.len() + KEY_OVERHEAD_BYTES
    }
}

/// See the module.
pub(super) struct FencedBatchWriter {
    pub(super) client: Client,
    /// A key of the checkpoint's space that must exist.
    pub(super) fence: Vec<u8>,
    pub(super) timeout: Duration,
}

impl FencedBatchWriter {
    pub(super) async fn write_batch(&self, keys: Vec<RestoredKey>) -> Result<()> {
        let mut pending = vec![Vec::from_iter(&keys)];
        while let Some(part) = pending.pop() {
            let mut rest = self.try_write(&part).await?;
            // Every round shrinks the parts, whatever clients do meanwhile.
            if rest.len() == part.len() {
                pending.push(rest.split_off(rest.len() / 2));
            }
            if !rest.is_empty() {
                pending.push(rest);
            }
        }
        let mut raising = Vec::new();
        for key in &keys {
            if key.version_min > 1 {
                raising.push(retry_while_full(self.timeout, move || self.raise_version(key)));
            }
        }
        try_join_all(raising).await.map(drop)
    }

    /// Returns the keys that are still to be written. A single key is never returned.
    async fn try_write<'a>(&self, keys: &[&'a RestoredKey]) -> Result<Vec<&'a RestoredKey>> {
        match retry_while_full(self.timeout, || self.commit(keys)).await {
            Ok(true) => return Ok(Vec::new()),
            Ok(false) => {}
            // A log's commands may have a lower limit than requests.
            Err(Error::Client(client::Error::Rejected { code: Code::BatchTooLarge, .. }))
                if keys.len() > 1 =>
            {
                return Ok(keys.to_vec());
            }
            Err(error) => return Err(error),
        }
        // A deleted fence never returns. So if it exists now, one of the keys existed.
        if self.client.space(checkpoint::SPACE).get(&self.fence).await?.is_none() {
            return Err(superseded_error());
        }
        if keys.len() == 1 {
            return Ok(Vec::new());
        }
        let reads = Vec::from_iter(keys.iter().map(|key| self.is_writable(key)));
        let verdicts = try_join_all(reads).await?;
        Ok(keys.iter().zip(verdicts).filter_map(|(key, is_writable)| is_writable.then_some(*key)).collect())
    }

    async fn is_writable(&self, key: &RestoredKey) -> Result<bool> {
        Ok(self.client.space(&key.space).get(&key.key).await?.is_none())
    }

    /// Whether the conditions held.
    async fn commit(&self, keys: &[&RestoredKey]) -> Result<bool> {
        let began_at = Instant::now();
        loop {
            match self.build_transaction(keys).commit().await {
                // A node may have died. Writing the same again does no harm.
                Err(client::Error::Indeterminate { .. })
                    if began_at.elapsed() + RESEND_DELAY < self.timeout => {}
                result => return Ok(result?.held),
            }
            sleep(RESEND_DELAY).await;
        }
    }

    /// It compares no values and has no else branch, so that its node commits it without reading.
    fn build_transaction(&self, keys: &[&RestoredKey]) -> Transaction {
        let mut all =
            self.client.transaction().space(checkpoint::SPACE).when(&self.fence, WritePrecondition::Present);
        for of_space in keys.chunk_by(|one, next| one.space == next.space) {
            all = all.space(&of_space[0].space);
            for RestoredKey { key, value, ttl, .. } in of_space {
                all = all.when(key, WritePrecondition::Absent);
                all = match ttl {
                    Some(ttl) => all.put_for(key, value, *ttl),
                    None => all.put(key, value),
                };
            }
        }
        all
    }

    /// Appends nothing until the key has its version. That changes no value, and so needs no fence.
    async fn raise_version(&self, key: &RestoredKey) -> Result<()> {
        let client = self.client.space(&key.space);
        let Some(found) = client.get(&key.key).await? else { return Ok(()) };
        for _ in found.version.0..key.version_min {
            client.append_if(&key.key, b"", WritePrecondition::Present).await?;
        }
        Ok(())
    }
}
