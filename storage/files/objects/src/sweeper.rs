//! Cleanup: removes the parts of closed uploads, and expired uploads.
//!
//! Every step is a transaction that requires what it read to be unchanged, so a step may be interrupted, repeated, or run by
//! several nodes at once.

use crate::commit::Stored;
use crate::record::{self, PartRecord, UploadRecord, UploadState};
use crate::{Error, Objects, UploadId, keys};
use client::Range;
use proto::Code;
use service_host::{Host, Task};
use std::convert::Infallible;
use std::time::Duration;

/// The pause between sweeps. They only finish what a crash or an absent client left, so they need not be prompt.
const SWEEP_INTERVAL: Duration = Duration::from_secs(60);

/// The keys that one transaction removes; it has a condition and a write for each.
const BATCH_KEYS: usize = 500;

impl Objects {
    /// The task that runs the sweeper. Every service that creates uploads adds it. It runs on every node, because electing one
    /// would write keys in clusters that have no files.
    pub fn sweeper_task() -> Task {
        Task::on_every_node("sweep-uploads", |host: Host| async move {
            match Self::existing(&host) {
                Ok(objects) => match objects.run_sweeper().await {},
                Err(_) => std::future::pending().await,
            }
        })
    }

    /// Sweeps once a minute.
    async fn run_sweeper(&self) -> Infallible {
        loop {
            tokio::time::sleep(SWEEP_INTERVAL).await;
            match self.sweep().await {
                Ok(()) | Err(Error::Store(proto::Error { code: Code::UnknownSpace, .. })) => {}
                Err(error) => tracing::warn!(%error, "cannot clean up uploads; retrying in a minute"),
            }
        }
    }

    /// Aborts expired uploads, and finishes the cleanup of closed ones.
    ///
    /// # Errors
    /// The first error; an upload that fails does not keep the others from being swept.
    pub async fn sweep(&self) -> Result<(), Error> {
        let mut result = Ok(());
        let mut scan = self.client.scan(Range::prefix(keys::UPLOADS));
        while let Some(page) = scan.next_page().await? {
            for entry in &page.records {
                result = result.and(self.sweep_upload(entry).await);
            }
        }
        result
    }

    async fn sweep_upload(&self, entry: &client::Record) -> Result<(), Error> {
        let stored = Stored::<UploadRecord>::from_entry(entry)?;
        if stored.record.is_live(self.client.time().await?) {
            self.clean(&stored, true).await
        } else {
            self.discard_upload(stored).await
        }
    }

    /// Removes an upload in any state, unless it has changed since it was read.
    pub(crate) async fn discard_upload(&self, stored: Stored<UploadRecord>) -> Result<(), Error> {
        let id = stored.record.upload.id;
        if stored.record.state != UploadState::Open {
            self.clean(&stored, false).await
        } else if self.close_as_aborted(stored).await? {
            self.load_and_clean(id).await
        } else {
            Ok(())
        }
    }

    /// Cleans an upload that the caller has just closed. The caller has succeeded even if this fails.
    pub(crate) async fn clean_or_leave_to_sweeper(&self, id: UploadId) {
        if let Err(error) = self.load_and_clean(id).await {
            tracing::debug!(%id, %error, "the sweeper will remove the parts of this upload");
        }
    }

    pub(crate) async fn load_and_clean(&self, id: UploadId) -> Result<(), Error> {
        match self.load::<UploadRecord>(&keys::upload(id)).await? {
            Some(stored) => self.clean(&stored, stored.record.state != UploadState::Aborted).await,
            None => Ok(()),
        }
    }

    /// Deletes a closed upload's parts and releases those that its object does not own. The last transaction marks the record
    /// as clean if `keeps_record`, or else deletes it. Stops at a conflict, which means that another cleaner is at work.
    async fn clean(&self, closed: &Stored<UploadRecord>, keeps_record: bool) -> Result<(), Error> {
        let UploadRecord { upload, state, .. } = &closed.record;
        if *state == UploadState::Open || (*state == UploadState::Clean && keeps_record) {
            return Ok(());
        }
        let (upload_key, parts) = (keys::upload(upload.id), keys::parts(upload.id));
        loop {
            let entries =
                self.client.scan(Range::prefix(keys::upload_data(upload.id))).collect(BATCH_KEYS).await?;
            let mut transaction = self.client.transaction().when(&upload_key, closed.guard);
            let mut unused = Vec::new();
            for entry in &entries {
                transaction =
                    transaction.when(&entry.key, crate::commit::guard_of_entry(entry)).delete(&entry.key);
                if entry.key.starts_with(&parts) {
                    let PartRecord { part, blob } = record::decode(&entry.value)?;
                    unused.extend(blob.filter(|_| !state.object_owns(&part)));
                }
            }
            let is_last = entries.len() < BATCH_KEYS;
            if is_last && keeps_record {
                let clean = UploadRecord { state: UploadState::Clean, ..closed.record.clone() };
                transaction = transaction.put(&upload_key, proto::encode(&clean));
            } else if is_last {
                transaction = transaction.delete(&upload_key);
            }
            let held = self.add_blob_release(transaction, &upload.path, unused).await?.commit().await?.held;
            if is_last || !held {
                return Ok(());
            }
        }
    }
}
