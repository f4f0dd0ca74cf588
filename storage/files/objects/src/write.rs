//! Writes, replaces and deletes objects. Each change reads the object's key and commits on condition that it is unchanged,
//! so the blobs that it releases are exactly those of the object that it replaces.

use crate::commit::{Backoff, Stored};
use crate::record::{Extent, ObjectContent, ObjectRecord};
use crate::{
    Attributes, Condition, ETag, Error, Hashes, Object, ObjectInfo, ObjectPath, Objects, Staged, keys,
};
use bytes::Bytes;
use client::Transaction;
use futures_util::future::{ready, try_join3};
use futures_util::{TryFutureExt, stream};
use proto::Code;

impl Objects {
    /// Gives staged bytes their name, replacing any object there. If the [caller](Self::with_caller) may not, the call fails,
    /// unless that object is equal already.
    ///
    /// # Errors
    /// [`Error::NoSuchBucket`], [`Error::AttributesTooLarge`], or as [`Condition::check`].
    pub async fn put(
        &self,
        path: &ObjectPath,
        mut staged: Staged,
        attributes: Attributes,
        condition: &Condition,
    ) -> Result<Object, Error> {
        staged.check(path)?;
        attributes.check()?;
        let content = match staged.blob() {
            Some(blob) => ObjectContent::Extents(vec![Extent { blob: Some(blob), skip: 0, checksum: None }]),
            None => ObjectContent::Inline(std::mem::take(&mut staged.inline)),
        };
        let info = ObjectInfo {
            size: staged.size(),
            modified_ms: 0,
            version: self.random(),
            etag: ETag { md5: staged.md5(), parts: 0 },
            sha256: staged.sha256(),
            checksum: staged.checksum.take(),
        };
        let (key, mut record) = (keys::object(path), ObjectRecord { info, attributes, content });
        let mut backoff = Backoff::new(self);
        loop {
            let (transaction, now_ms) = match self.begin_replacement(path, condition).await {
                Err(denial) if denial.is_forbidden() => {
                    record = self.load_if_equal(path, &record).await?.ok_or(denial)?;
                    break;
                }
                begun => begun?,
            };
            record.info.modified_ms = now_ms;
            if self.commit_put(staged.commit_in(transaction), &key, &proto::encode(&record)).await? {
                staged.mark_committed();
                break;
            }
            backoff.wait().await?;
        }
        self.keep_bucket_or_undo_put(path).await?;
        Ok(Object::new(path.clone(), record))
    }

    /// Writes `data` as an object, with its SHA-256 and without a condition.
    ///
    /// # Errors
    /// As [`stage`](Self::stage) and [`put`](Self::put).
    pub async fn put_bytes(
        &self,
        path: &ObjectPath,
        data: Bytes,
        attributes: Attributes,
    ) -> Result<Object, Error> {
        let (length, data) = (data.len() as u64, stream::once(ready(Ok(data))));
        let staged = self.stage_stream(path, Some(length), Hashes::Md5AndSha256, data).await?;
        self.put(path, staged, attributes, &Condition::NONE).await
    }

    /// Copies the bytes of `source` to an object in one piece with `attributes`. The copy keeps the source's checksum unless
    /// the source has parts. A copy onto itself changes only the attributes and the time.
    ///
    /// # Errors
    /// As [`put`](Self::put); `condition` applies to `target`.
    pub async fn copy(
        &self,
        source: &Object,
        target: &ObjectPath,
        attributes: Attributes,
        condition: &Condition,
    ) -> Result<Object, Error> {
        if source.path == *target {
            let now_ms = self.client.time().await?.agreed_unix_ms();
            let change = |record: &mut ObjectRecord| {
                condition.check(Some(&record.info))?;
                if record.info.version != source.info.version {
                    let why = "the file was overwritten while it was copied onto itself; retry";
                    return Err(proto::Error::new(Code::Contended, why).into());
                }
                record.attributes = attributes.clone();
                record.info.modified_ms = now_ms;
                Ok(())
            };
            return self.update(target, change).await;
        }
        attributes.check()?;
        self.bucket(target.bucket()).await?;
        let ObjectInfo { size, etag, sha256, checksum, .. } = &source.info;
        let hashes = if sha256.is_some() { Hashes::Md5AndSha256 } else { Hashes::Md5 };
        let staged = self.stage_stream(target, Some(*size), hashes, self.read(source, 0..*size)).await?;
        let checksum = checksum.clone().filter(|_| etag.parts == 0);
        self.put(target, staged.with_checksum(checksum), attributes, condition).await
    }

    /// Changes an object's attributes, and nothing else. `change` runs again if another writer interferes.
    ///
    /// # Errors
    /// As [`get`](Self::get), and [`Error::AttributesTooLarge`].
    pub async fn set_attributes(
        &self,
        path: &ObjectPath,
        change: impl Fn(&mut Attributes),
    ) -> Result<Object, Error> {
        let change = move |record: &mut ObjectRecord| {
            change(&mut record.attributes);
            Ok(())
        };
        self.update(path, change).await
    }

    /// Deletes an object. Returns `false` if there is none, whatever the condition.
    ///
    /// # Errors
    /// [`Error::NoSuchBucket`] or [`Error::PreconditionFailed`].
    pub async fn delete(&self, path: &ObjectPath, condition: &Condition) -> Result<bool, Error> {
        self.check_may_change(path)?;
        let key = keys::object(path);
        let mut backoff = Backoff::new(self);
        loop {
            let Some(current) = self.load::<ObjectRecord>(&key).await? else {
                return self.bucket(path.bucket()).await.map(|_| false);
            };
            condition.check(Some(&current.record.info))?;
            if self.begin_release(path, Some(&current)).await?.delete(&key).commit().await?.held {
                return Ok(true);
            }
            backoff.wait().await?;
        }
    }

    /// Checks the bucket and `condition`, and starts the transaction that replaces the object. Also returns the Unix time.
    pub(crate) async fn begin_replacement(
        &self,
        path: &ObjectPath,
        condition: &Condition,
    ) -> Result<(Transaction, u64), Error> {
        let key = keys::object(path);
        let reads =
            (self.load::<ObjectRecord>(&key), self.bucket(path.bucket()), self.client.time().err_into());
        let (current, _, time) = try_join3(reads.0, reads.1, reads.2).await?;
        condition.check(current.as_ref().map(|current| &current.record.info))?;
        if current.is_some() {
            self.check_may_change(path)?;
        }
        Ok((self.begin_release(path, current.as_ref()).await?, time.agreed_unix_ms()))
    }

    /// Starts a transaction that requires the object to be `current` and releases its blobs. The caller must add a write that
    /// replaces or deletes the object.
    pub(crate) async fn begin_release(
        &self,
        path: &ObjectPath,
        current: Option<&Stored<ObjectRecord>>,
    ) -> Result<Transaction, Error> {
        let transaction = self.client.transaction().when(keys::object(path), Stored::guard_of(current));
        let blobs = current.map_or_else(Vec::new, |current| current.record.content.blobs());
        self.add_blob_release(transaction, path, blobs).await
    }

    /// Rewrites an object's record. `change` must keep its content.
    async fn update(
        &self,
        path: &ObjectPath,
        change: impl Fn(&mut ObjectRecord) -> Result<(), Error>,
    ) -> Result<Object, Error> {
        self.check_may_change(path)?;
        let key = keys::object(path);
        let mut backoff = Backoff::new(self);
        loop {
            let Stored { mut record, guard } = self.load_object(path).await?;
            change(&mut record)?;
            record.attributes.check()?;
            let transaction = self.client.transaction().when(&key, guard);
            if self.commit_put(transaction, &key, &proto::encode(&record)).await? {
                return Ok(Object::new(path.clone(), record));
            }
            backoff.wait().await?;
        }
    }
}
