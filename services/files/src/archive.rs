//! Downloads several files and folders as one ZIP archive.
//!
//! The files are listed first, so a selection that is too large gets an error status. They are then streamed one by one. If one has
//! changed since the listing, the response ends with an error and without the archive's index.

mod zip;

use crate::media_type::download_headers;
use axum::Extension;
use axum::body::Body;
use axum::extract::{Query, State};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{TryStreamExt, stream};
use schemars::JsonSchema;
use serde::Deserialize;
use service_host::{BudgetHolder, Caller, Host, MemoryClass, Problem, Reservation, Right};
use service_objects::{ByteStream, Error, ListRequest, ObjectInfo, ObjectPath, Objects};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::Semaphore;
use zip::{CentralDirectory, ZipEntry};

/// One permit for each archive that lists its files. A crowd's entries would take the memory that its listings wait for.
static SELECTION_SLOTS: Semaphore = Semaphore::const_new(2);

const NAMES_MAX: usize = 100;
const FILES_MAX: usize = 10_000;

/// Leaves room below 4 GiB for the headers of [`FILES_MAX`] files with the longest names.
const CONTENT_BYTES_MAX: u64 = 4_000_000_000;

/// The memory of a listed file, beyond its name.
const ENTRY_COST_BYTES: usize = 256;

/// Selects the files of an archive.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct ArchiveQuery {
    /// `BUCKET/` or `BUCKET/FOLDER/`.
    folder: String,
    /// A JSON array of 1 to 100 names below the folder. A name that ends with a slash selects a whole subfolder.
    names: String,
}

struct Archive {
    objects: Objects,
    bucket: String,
    prefix: String,
    /// The files still to send, by their names below `prefix`.
    pending: BTreeMap<String, ObjectInfo>,
    content_bytes: u64,
    current: Option<(ZipEntry, ByteStream, crc32fast::Hasher)>,
    /// `None` once it has been sent.
    directory: Option<CentralDirectory>,
    memory: Reservation,
}

pub(crate) async fn download(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    Extension(holder): Extension<BudgetHolder>,
    Query(ArchiveQuery { folder, names }): Query<ArchiveQuery>,
) -> Result<Response, Problem> {
    caller.may_access_file(Right::Read, &folder)?;
    let Some((bucket, prefix)) = folder.split_once('/').filter(|_| folder.ends_with('/')) else {
        return Err(Problem::bad_request("folder must end with a slash"));
    };
    let names: BTreeSet<String> = serde_json::from_str(&names).unwrap_or_default();
    if !(1..=NAMES_MAX).contains(&names.len()) {
        return Err(Problem::bad_request(format!("names must be a JSON array of 1 to {NAMES_MAX} strings")));
    }
    let mut archive = Archive {
        objects: Objects::of(&host)?.with_holder(Some(&holder)),
        bucket: bucket.to_owned(),
        prefix: prefix.to_owned(),
        pending: BTreeMap::new(),
        content_bytes: 0,
        current: None,
        directory: Some(CentralDirectory::default()),
        memory: host.memory().account("file archives", MemoryClass::Read).with_holder(&holder).empty(),
    };
    let _slot =
        BudgetHolder::wait_for_turn(SELECTION_SLOTS.acquire()).await.expect("the semaphore is never closed");
    for name in &names {
        archive.select(name).await?;
    }
    let pieces = stream::try_unfold(archive, |mut archive| async move {
        archive.next_piece().await.map(|piece| piece.map(|piece| (piece, archive)))
    });
    let headers = download_headers(&format!("{}.zip", folder.trim_end_matches('/')), None);
    let pieces = pieces.inspect_err(move |error| tracing::warn!(folder, %error, "an archive failed midway"));
    Ok((headers, Body::from_stream(pieces)).into_response())
}

impl Archive {
    async fn select(&mut self, name: &str) -> Result<(), Problem> {
        let key = format!("{}{name}", self.prefix);
        if !name.ends_with('/') {
            let object = self.objects.get(&ObjectPath::new(&self.bucket, &key)?).await?;
            return self.add_file(&key, object.info).await;
        }
        let mut next = Some(String::new());
        while let Some(after) = next {
            let request = ListRequest { prefix: &key, after: &after, ..ListRequest::default() };
            let page = self.objects.list(&self.bucket, &request).await?;
            for file in page.entries {
                self.add_file(&file.key, file.info).await?;
            }
            next = page.next;
        }
        Ok(())
    }

    async fn add_file(&mut self, key: &str, info: ObjectInfo) -> Result<(), Problem> {
        let name = &key[self.prefix.len()..];
        if name.ends_with('/') && info.size == 0 {
            // The folder marker of an S3 client.
            return Ok(());
        }
        if !is_safe_to_extract(name) {
            return Err(Problem::bad_request(format!("this name is not a safe path in an archive: {name}")));
        }
        self.content_bytes += info.size;
        if self.pending.len() == FILES_MAX || self.content_bytes > CONTENT_BYTES_MAX {
            return Err(Problem::bad_request(format!(
                "an archive holds at most {FILES_MAX} files and 4 GB; `flotilla file get` has no limit"
            )));
        }
        self.memory.grow(ENTRY_COST_BYTES + 2 * name.len()).await.map_err(Error::from)?;
        self.pending.insert(name.to_owned(), info);
        Ok(())
    }

    async fn next_piece(&mut self) -> Result<Option<Bytes>, Error> {
        if let Some((entry, mut content, mut crc)) = self.current.take() {
            let Some(piece) = content.try_next().await? else {
                return Ok(self.directory.as_mut().map(|directory| directory.add(&entry, crc.finalize())));
            };
            crc.update(&piece);
            self.current = Some((entry, content, crc));
            return Ok(Some(piece));
        }
        let Some((name, listed)) = self.pending.pop_first() else {
            return Ok(self.directory.take().map(CentralDirectory::finish));
        };
        let path = ObjectPath::new(&self.bucket, &format!("{}{name}", self.prefix))?;
        let object = self.objects.get(&path).await?;
        if object.info.version != listed.version {
            return Err(Error::Source(format!("{path} was replaced")));
        }
        let content = self.objects.download(&object, 0..listed.size).await?;
        let entry = ZipEntry { name, size: listed.size as u32, modified_ms: listed.modified_ms };
        let header = entry.local_header();
        self.current = Some((entry, content, crc32fast::Hasher::new()));
        Ok(Some(header))
    }
}

/// Whether `name` stays inside the folder that an archive is extracted to, also on Windows.
fn is_safe_to_extract(name: &str) -> bool {
    let has_drive = matches!(name.as_bytes(), [letter, b':', ..] if letter.is_ascii_alphabetic());
    !has_drive && name.split(['/', '\\']).all(|segment| !matches!(segment, "" | "." | ".."))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// No name in an archive leads out of its folder.
    #[test]
    fn names_stay_inside() {
        assert!(["a", "a/..b", "12:00.log"].into_iter().all(is_safe_to_extract));
        assert!(!["/a", "a/../../b", "..\\a", "C:a", "a/"].into_iter().any(is_safe_to_extract));
    }
}
