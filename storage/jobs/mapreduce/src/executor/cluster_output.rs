//! Output to a `files://` folder. A task uploads its file under the final name, but leaves the upload incomplete, so that
//! nobody sees it. The task commits the upload's id, and the last phase completes the committed uploads and no others. A
//! repeated, duplicated or paused attempt therefore cannot change the output.
//!
//! An empty file with the name of the staging folder claims the output folder until `_SUCCESS` is written.

use super::{MapReduceAttempt, TaskExecutionError};
use crate::engine::error::Error;
use crate::record::{SUCCESS_MARKER, StagedOutputFile};
use crate::store::TaskOutputKind;
use bytes::Bytes;
use client::files::FileUrl;
use futures_util::{StreamExt, TryStreamExt, stream};
use std::collections::BTreeMap;
use std::path::Path;
use tokio::fs::File;
use tokio::io::AsyncReadExt;

/// The size of an upload's parts, unless the file would then have more parts than nodes accept.
const PART_BYTES_MIN: u64 = 8 << 20;
const PARTS_MAX: u64 = 10_000;

/// The number of uploads that are completed concurrently.
const COMPLETE_CONCURRENCY: usize = 4;

impl MapReduceAttempt {
    /// Claims the output folder; fails if it is not empty. Of two jobs that claim it at once, at least one fails.
    pub(super) async fn claim_cluster_folder(&self, folder: &FileUrl) -> Result<(), TaskExecutionError> {
        let claim = folder.join(&self.record.staging_name());
        self.files.put(&claim, Bytes::new()).await?;
        // The third entry is neither the claim nor the empty file with which S3 tools mark a folder.
        let found = self.files.list_prefix(folder, 3).await?;
        if found.iter().any(|file| file.path != claim.path() && file.path != folder.path()) {
            self.files.delete(&claim).await?;
            return Err(Error::Permanent(format!("the output's folder is not empty: {folder}")).into());
        }
        Ok(())
    }

    /// Uploads this task's output from `path`, and returns the id of the incomplete upload.
    pub(super) async fn upload_output(
        &self,
        folder: &FileUrl,
        path: &Path,
    ) -> Result<String, TaskExecutionError> {
        let mut file = File::open(path).await.map_err(Error::with_path(path))?;
        let size = file.metadata().await?.len();
        let url = folder.join(&StagedOutputFile::final_name(self.params.number));
        let upload = self.files.begin_upload(&url, size).await?;
        let part_bytes = PART_BYTES_MIN * size.div_ceil(PART_BYTES_MIN * PARTS_MAX).max(1);
        let send_parts = async {
            for offset in (0..size.div_ceil(part_bytes)).map(|number| number * part_bytes) {
                let mut part = Vec::new();
                (&mut file).take(part_bytes).read_to_end(&mut part).await.map_err(Error::with_path(path))?;
                self.files.put_part(&upload, offset, part.into()).await?;
            }
            Ok::<(), TaskExecutionError>(())
        };
        let sent = tokio::select! {
            sent = send_parts => sent,
            () = self.context.over() => Err(Error::Cancelled.into()),
        };
        if sent.is_err() {
            self.discard_upload(&upload).await;
        }
        sent.map(|()| upload)
    }

    /// Frees the space of an upload that was not committed.
    pub(super) async fn discard_upload(&self, upload: &str) {
        if let Err(error) = self.files.abort_upload(upload).await {
            tracing::debug!(%error, upload, "an unused upload stays until it expires");
        }
    }

    /// Gives the committed output files their names.
    pub(super) async fn complete_uploads(
        &self,
        outputs: &BTreeMap<u32, StagedOutputFile>,
    ) -> Result<(), TaskExecutionError> {
        // Collected first: a future that held the closure would not be `Send`.
        let requests: Vec<_> =
            outputs.values().map(|output| self.files.complete_upload(&output.name)).collect();
        tokio::select! {
            completed = stream::iter(requests).buffer_unordered(COMPLETE_CONCURRENCY).try_collect::<()>() => Ok(completed?),
            () = self.context.over() => Err(Error::Cancelled.into()),
        }
    }

    /// Marks the output as complete, and gives up the claim.
    pub(super) async fn mark_cluster_folder(&self, folder: &FileUrl) -> Result<(), TaskExecutionError> {
        self.files.put(&folder.join(SUCCESS_MARKER), Bytes::new()).await?;
        Ok(self.files.delete(&folder.join(&self.record.staging_name())).await?)
    }

    /// Removes an incomplete job's output, if the folder is still this job's.
    pub(super) async fn roll_back_cluster_folder(&self, folder: &FileUrl) -> Result<(), TaskExecutionError> {
        let claim = folder.join(&self.record.staging_name());
        if self.files.list_prefix(&claim, 1).await?.is_empty() {
            return Ok(());
        }
        let outputs =
            self.store.load_committed_outputs::<StagedOutputFile>(&self.id, TaskOutputKind::Outputs).await?;
        self.files.delete(&folder.join(SUCCESS_MARKER)).await?;
        for (number, output) in outputs {
            // Abort first, or a paused attempt at the last phase could still complete the upload.
            self.files.abort_upload(&output.name).await?;
            self.files.delete(&folder.join(&StagedOutputFile::final_name(number))).await?;
        }
        Ok(self.files.delete(&claim).await?)
    }
}
