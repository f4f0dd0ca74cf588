//! The routes of `/v1/files` as typed calls.

use super::connection::{FailoverClient, Request, RequestBody};
use super::error::Error;
use super::remote_path::RemotePath;
use crate::bucket::NewBucket;
use crate::parts::{FileParts, OpenUpload, OpenUploadList};
use crate::share::{LINKS_URL, NewShareLink, ShareLink};
use crate::usage::{BucketQuota, BucketSize, quota_url, size_url};
use crate::versions::{
    BucketVersioning, FileVersion, FileVersionList, VERSIONING_URL, VERSIONS_URL, VersioningStatus,
};
use crate::wire::{self, BucketInfo, BucketList, FileInfo, FileList, NewUpload, Sha256Digest, UploadInfo};
use bytes::Bytes;
use client::files::request::FileRequest;
use futures_util::{Stream, TryStreamExt, stream};
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use service_cli::Failure;
use std::ops::Range;
use std::time::Duration;

/// The slowest link for which we wait. The kernel may still hold much of a body that we have finished writing.
const SEND_BYTES_PER_SECOND_MIN: u64 = 128 << 10;
/// The slowest rate at which a node is expected to verify a completed upload.
const VERIFY_BYTES_PER_SECOND_MIN: u64 = 4 << 20;

/// Whether a listing descends into folders.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ListDepth {
    OneLevel,
    Recursive,
}

pub(super) struct FilesApi {
    connection: FailoverClient,
}

impl FilesApi {
    pub(super) fn new(connection: FailoverClient) -> Self {
        Self { connection }
    }

    pub(super) async fn buckets(&self) -> Result<Vec<BucketInfo>, Error> {
        let list: BucketList = self.json(Request::new(Method::GET, wire::ROOT_URL.to_owned())).await?;
        Ok(list.buckets)
    }

    /// Returns the file at `path`. This lists one key, because a refused HEAD has no body that could say why.
    pub(super) async fn stat(&self, path: &RemotePath) -> Result<Option<FileInfo>, Error> {
        match self.json::<FileList>(Request::new(Method::GET, list_url(path) + "&limit=1")).await {
            Ok(page) => Ok(page.files.into_iter().find(|file| file.path == path.to_string())),
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns the file that an argument names, or `None` if the caller should try it as a folder. A token for `a/` may not look
    /// at `a`; if it may not list the folder either, that reports the refusal.
    pub(super) async fn stat_unless_folder(&self, path: &RemotePath) -> Result<Option<FileInfo>, Error> {
        if path.is_folder() {
            return Ok(None);
        }
        match self.stat(path).await {
            Err(Error::Denied(_)) => Ok(None),
            result => result,
        }
    }

    /// Lists the keys that start with the key of `prefix`, page by page.
    pub(super) fn pages(
        &self,
        prefix: &RemotePath,
        depth: ListDepth,
    ) -> impl Stream<Item = Result<FileList, Error>> {
        let first = list_url(prefix) + if depth == ListDepth::OneLevel { "&delimiter=%2F" } else { "" };
        stream::try_unfold(Some(first.clone()), move |url| {
            let first = first.clone();
            async move {
                let Some(url) = url else { return Ok(None) };
                let page: FileList = match self.json(Request::new(Method::GET, url)).await {
                    Err(Error::Refused { status, detail }) => {
                        Err(Error::Refused { status, detail: format!("{detail}: {}", prefix.bucket) })
                    }
                    page => page,
                }?;
                let next =
                    page.next.as_ref().map(|after| format!("{first}&after={}", wire::percent_encode(after)));
                Ok(Some((page, next)))
            }
        })
    }

    pub(super) async fn files_below(&self, folder: &RemotePath) -> Result<Vec<FileInfo>, Error> {
        self.pages(folder, ListDepth::Recursive).map_ok(|page| page.files).try_concat().await
    }

    /// Reads a range that is not empty. Fails with 412 if the file has been replaced.
    pub(super) async fn read(&self, file: &FileInfo, range: Range<u64>) -> Result<Bytes, Error> {
        let reply_bytes = Some(range.end - range.start);
        let route = FileRequest::read(file_target(&file.path)?, &file.etag, range);
        self.connection.send(&Request { reply_bytes, ..Request::from(route) }).await
    }

    /// Stores a whole file in one request.
    pub(super) async fn put(
        &self,
        path: &RemotePath,
        body: RequestBody,
        sha256: &Sha256Digest,
    ) -> Result<(), Error> {
        self.send_data(FileRequest::put(file_target(&path.to_string())?, sha256), body).await
    }

    pub(super) async fn delete(&self, path: &str) -> Result<(), Error> {
        self.delete_if_present(Request::new(Method::DELETE, file_target(path)?)).await
    }

    /// Returns `false` if the bucket existed. It looks first, because a retry after a lost reply conflicts with its own bucket.
    pub(super) async fn create_bucket(&self, name: &str) -> Result<bool, Error> {
        match self.connection.send(&Request::new(Method::GET, wire::bucket_url(name) + "?limit=1")).await {
            Err(error) if error.has_status(StatusCode::NOT_FOUND) => {}
            listed => return listed.map(|_| false),
        }
        let create = FileRequest::json(Method::POST, wire::ROOT_URL, &NewBucket { name: name.to_owned() });
        match self.connection.send(&create.into()).await {
            Err(error) if !error.has_status(StatusCode::CONFLICT) => Err(error),
            _ => Ok(true),
        }
    }

    /// Asks until the node has finished a count. `None` if the bucket is missing, or the node too old to count.
    pub(super) async fn bucket_size(&self, bucket: &str) -> Result<Option<BucketSize>, Error> {
        let began = tokio::time::Instant::now();
        let is_new =
            |size: &BucketSize| size.age_ms.is_some_and(|ms| Duration::from_millis(ms) <= began.elapsed());
        loop {
            match self.json_if_known::<BucketSize>(size_url(bucket)).await? {
                Some(size) if size.counting && !is_new(&size) => {}
                counted => return Ok(counted),
            }
        }
    }

    pub(super) async fn set_quota(&self, bucket: &str, quota: &BucketQuota) -> Result<(), Error> {
        self.connection
            .send(&FileRequest::json(Method::PUT, &quota_url(bucket), quota).into())
            .await
            .map(drop)
    }

    /// The lengths of the parts of `file`, if the node can tell them.
    pub(super) async fn part_lengths(&self, file: &FileInfo) -> Result<Option<Vec<u64>>, Error> {
        let url = wire::file_url(&file.path).replacen(wire::ROOT_URL, "/v1/files/-/parts", 1);
        let parts = self.json_if_known::<FileParts>(url).await?;
        Ok(parts.filter(|parts| parts.etag == file.etag).map(|parts| parts.lengths))
    }

    pub(super) fn open_uploads(
        &self,
        prefix: &RemotePath,
    ) -> impl Stream<Item = Result<Vec<OpenUpload>, Error>> {
        stream::try_unfold(Some(String::new()), move |cursor| async move {
            let Some(cursor) = cursor else { return Ok(None) };
            let url =
                format!("{}?prefix={}{cursor}", wire::UPLOADS_URL, wire::percent_encode(&prefix.to_string()));
            let page: OpenUploadList = self.json(Request::new(Method::GET, url)).await?;
            Ok(Some((
                page.uploads,
                page.next.map(|after| format!("&after={}", wire::percent_encode(&after))),
            )))
        })
    }

    /// A node that lacks a route below `/-/` takes `-` for a bucket, which is invalid or outside the token's scope.
    async fn json_if_known<T: DeserializeOwned>(&self, url: String) -> Result<Option<T>, Error> {
        match self.json(Request::new(Method::GET, url)).await {
            Err(
                Error::Denied(_)
                | Error::Refused { status: StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND, .. },
            ) => Ok(None),
            reply => reply.map(Some),
        }
    }

    /// Returns the bucket's versioning, after setting it to `status`.
    pub(super) async fn versioning(
        &self,
        bucket: &str,
        status: Option<VersioningStatus>,
    ) -> Result<VersioningStatus, Error> {
        let url = format!("{VERSIONING_URL}/{bucket}");
        let request = match status {
            Some(status) => FileRequest::json(Method::PUT, &url, &BucketVersioning { status }).into(),
            None => Request::new(Method::GET, url),
        };
        Ok(self.json::<BucketVersioning>(request).await?.status)
    }

    /// Lists the versions of the keys that start with the key of `prefix`.
    pub(super) fn versions(&self, prefix: &RemotePath) -> impl Stream<Item = Result<FileVersion, Error>> {
        let pages = stream::try_unfold(Some(String::new()), move |after| async move {
            let Some(after) = after else { return Ok::<_, Error>(None) };
            let url = format!("{}&after={}", versions_url(&list_url(prefix)), wire::percent_encode(&after));
            let page: FileVersionList = self.json(Request::new(Method::GET, url)).await?;
            Ok(Some((stream::iter(page.versions.into_iter().map(Ok::<_, Error>)), page.next)))
        });
        pages.try_flatten()
    }

    /// Copies `version` over the file, or without one undoes its deletion.
    pub(super) async fn restore(&self, path: &str, version: Option<&FileVersion>) -> Result<(), Error> {
        let request = version_request(Method::POST, path, version.map(|version| &*version.version_id))?;
        let extra_wait =
            Duration::from_secs(version.map_or(0, |version| version.size) / VERIFY_BYTES_PER_SECOND_MIN);
        self.connection.send(&Request { extra_wait, ..request }).await.map(drop)
    }

    pub(super) async fn delete_version(&self, path: &str, id: &str) -> Result<(), Error> {
        self.delete_if_present(version_request(Method::DELETE, path, Some(id))?).await
    }

    /// Returns a link whose URL is absolute.
    pub(super) async fn share(&self, file: &NewShareLink) -> Result<ShareLink, Error> {
        let request = Request::from(FileRequest::json(Method::POST, LINKS_URL, file));
        let (reply, origin) = self.connection.send_with_origin(&request).await?;
        let link: ShareLink = parse_reply(&request, &reply)?;
        Ok(ShareLink { url: origin + &link.url, ..link })
    }

    pub(super) async fn delete_bucket(&self, bucket: &str) -> Result<(), Error> {
        self.delete_if_present(Request::new(Method::DELETE, wire::bucket_url(bucket))).await
    }

    /// Creates the upload, or returns the one that has its name.
    pub(super) async fn open_upload(&self, upload: &NewUpload) -> Result<UploadInfo, Error> {
        self.json(Request::from(FileRequest::json(Method::POST, wire::UPLOADS_URL, upload))).await
    }

    pub(super) async fn put_part(
        &self,
        upload: &UploadInfo,
        offset: u64,
        body: RequestBody,
        sha256: &Sha256Digest,
    ) -> Result<(), Error> {
        self.send_data(FileRequest::put_part(&upload.id, offset, sha256), body).await
    }

    pub(super) async fn complete_upload(&self, upload: &UploadInfo) -> Result<(), Error> {
        let extra_wait = Duration::from_secs(upload.size / VERIFY_BYTES_PER_SECOND_MIN);
        let request = Request { extra_wait, ..Request::from(FileRequest::complete_upload(&upload.id)) };
        self.connection.send(&request).await.map(drop)
    }

    pub(super) async fn abort_upload(&self, id: &str) -> Result<(), Error> {
        self.delete_if_present(FileRequest::abort_upload(id).into()).await
    }

    async fn send_data(&self, route: FileRequest, body: RequestBody) -> Result<(), Error> {
        let (bytes, request) = match body {
            RequestBody::Memory(bytes) => (bytes.len() as u64, Request::from(route.with_body(bytes))),
            RequestBody::File(file, range) => {
                (range.end - range.start, Request { file: Some((file, range)), ..Request::from(route) })
            }
        };
        let extra_wait = Duration::from_secs(bytes / SEND_BYTES_PER_SECOND_MIN);
        self.connection.send(&Request { extra_wait, ..request }).await.map(drop)
    }

    /// A retry after a lost reply finds nothing to delete, which is a success.
    async fn delete_if_present(&self, request: Request) -> Result<(), Error> {
        match self.connection.send(&request).await {
            Err(error) if !error.has_status(StatusCode::NOT_FOUND) => Err(error),
            _ => Ok(()),
        }
    }

    async fn json<T: DeserializeOwned>(&self, request: Request) -> Result<T, Error> {
        parse_reply(&request, &self.connection.send(&request).await?)
    }
}

fn parse_reply<T: DeserializeOwned>(request: &Request, reply: &[u8]) -> Result<T, Error> {
    serde_json::from_slice(reply).map_err(|error| {
        Error::Fatal(Failure::from_error(format!(
            "the reply to {} is malformed: {error}",
            request.route.target()
        )))
    })
}

fn list_url(prefix: &RemotePath) -> String {
    format!("{}?prefix={}", wire::bucket_url(&prefix.bucket), wire::percent_encode(&prefix.key))
}

/// The URL for the versions of the bucket or file at `url`.
fn versions_url(url: &str) -> String {
    url.replacen(wire::ROOT_URL, VERSIONS_URL, 1)
}

fn version_request(method: Method, path: &str, id: Option<&str>) -> Result<Request, Error> {
    let query = id.map(|id| format!("?version_id={id}")).unwrap_or_default();
    Ok(Request::new(method, versions_url(&file_target(path)?) + &query))
}

/// Refuses the keys whose URL would be normalized to that of their bucket or of the bucket list.
fn file_target(path: &str) -> Result<String, Error> {
    match path.split_once('/') {
        None | Some((_, "" | "." | "..")) => {
            Err(Error::File("no URL can name this key; use an S3 client".to_owned()))
        }
        Some(_) => Ok(wire::file_url(path)),
    }
}
