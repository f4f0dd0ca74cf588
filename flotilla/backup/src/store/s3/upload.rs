//! Streams one file into a bucket: a small one in one request, a larger one as a multipart upload.

use super::folder::S3FolderLock;
use std::io;
use std::sync::Arc;

/// S3 demands at least 5 MiB of every part but the last, and some stores that these are equal.
const PART_BYTES: usize = 8 << 20;

/// A file that is being uploaded. If it is dropped unfinished, the folder's lock cleans up.
pub(crate) struct S3Upload {
    lock: Arc<S3FolderLock>,
    name: String,
    unsent: Vec<u8>,
    /// The id of the multipart upload, once it has begun.
    upload_id: Option<String>,
    etags: Vec<String>,
}

impl S3Upload {
    pub(crate) fn new(lock: Arc<S3FolderLock>, name: String) -> Self {
        Self { lock, name, unsent: Vec::new(), upload_id: None, etags: Vec::new() }
    }

    pub(crate) fn append_bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.unsent.extend_from_slice(bytes);
        while self.unsent.len() > PART_BYTES {
            let rest = self.unsent.split_off(PART_BYTES);
            self.lock.folder.bucket.clone().run_blocking(self.send_part())?;
            self.unsent = rest;
        }
        Ok(())
    }

    pub(crate) fn finish_upload(mut self) -> io::Result<()> {
        let (bucket, key) = (self.lock.folder.bucket.clone(), self.lock.folder.object_key(&self.name));
        let size = self.etags.len() * PART_BYTES + self.unsent.len();
        bucket.run_blocking(async {
            // A command that has slept past its lock must not replace the file of its successor.
            self.lock.confirm_held().await?;
            match self.upload_id.clone() {
                Some(id) => {
                    self.send_part().await?;
                    bucket.complete_upload(&key, &id, &self.etags).await?;
                }
                None => bucket.put_object(&key, std::mem::take(&mut self.unsent).into()).await?,
            }
            self.lock.record_finished_file(&self.name, size as u64).await;
            Ok(())
        })
    }

    async fn send_part(&mut self) -> io::Result<()> {
        let (bucket, key) = (&self.lock.folder.bucket, self.lock.folder.object_key(&self.name));
        let id = match &mut self.upload_id {
            Some(id) => id,
            unknown => {
                let id = bucket.create_upload(&key).await?;
                self.lock.record_upload(&self.name, &id).await?;
                unknown.insert(id)
            }
        };
        let number = u16::try_from(self.etags.len() + 1).map_err(io::Error::other)?;
        self.etags.push(bucket.upload_part(&key, id, number, std::mem::take(&mut self.unsent).into()).await?);
        Ok(())
    }
}
