//! Answers a poll for the progress of a verification, and ends the run with a census.

use super::ChunkNode;
use crate::census::record::{CensusRecord, KEY};
use crate::message::ChunkError;
use crate::status::ChunkVerification;

/// A run reports that its census cannot end once so many requests in a row have found the records unavailable. An election is shorter.
const FAILED_CHECKS_MAX: u32 = 4;

impl ChunkNode {
    /// The progress of run `id`. Only a census finds a chunk that is gone from every disk, so one follows the last slot.
    pub(super) async fn serve_verification(&self, id: u64) -> Result<ChunkVerification, ChunkError> {
        self.placement().await?;
        let mut progress = self.verifications.poll(id).await;
        if progress.slots_left > 0 || progress.error.is_some() {
            return Ok(progress);
        }
        let census =
            self.records.get::<CensusRecord>(KEY).await?.map(|(_, record)| record).unwrap_or_default();
        let ended = census.begun.saturating_sub(census.running.is_some().into());
        self.verifications.update(id, |run| match run.earlier_censuses {
            None => {
                run.earlier_censuses = Some(census.begun);
                self.request_census();
            }
            Some(earlier) if ended > earlier => {
                progress.chunks_without_copy = census.last.as_ref().map(|last| last.by_copies[0])
            }
            Some(_) => {}
        });
        if progress.chunks_without_copy.is_none() {
            let failure = self.records.check_available().await.err();
            self.verifications.update(id, |run| {
                run.failed_checks = if failure.is_some() { run.failed_checks + 1 } else { 0 };
                if run.failed_checks >= FAILED_CHECKS_MAX {
                    progress.error = failure.map(|error| format!("the copies cannot be counted: {error}"));
                }
            });
        }
        Ok(progress)
    }
}
