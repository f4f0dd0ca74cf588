//! Finds buckets and files by a part of their names. Names have no index, so each search is bounded and says where it stopped.

use super::navigation::{details_url, folder_url};
use crate::bucket::{visible_buckets, visible_files};
use crate::wire::{FileList, ListQuery};
use proto::Code;
use service_host::html::ROWS_PER_PAGE;
use service_host::{Caller, Failure, Host, Problem, Right, SearchHit, SearchRequest, SearchResults};
use service_objects::{Error, Objects};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// How many files the console's search box looks at.
const SEARCHED_FILES_MAX: usize = 5_000;

/// The search of a folder starts no listing after this time.
const FOLDER_SEARCH_TIME: Duration = Duration::from_secs(2);

/// Answers the console's search box.
pub(super) async fn search_all_buckets(host: Host, request: SearchRequest) -> Result<SearchResults, Failure> {
    // This client creates no space, so a cluster without files gets none.
    let objects = Objects::new(host.client().clone(), host.chunks()?.clone());
    let buckets = match visible_buckets(&objects, &request.caller).await {
        Err(Error::Store(proto::Error { code: Code::UnknownSpace, .. })) => {
            return Ok(SearchResults::default());
        }
        buckets => buckets?,
    };
    let mut paths = BTreeSet::new();
    let visit = |path: String| {
        if paths.len() < request.limit
            && request.matches(&path)
            && !path.ends_with('/')
            && request.caller.may_access_file(Right::Read, &path).is_ok()
        {
            paths.insert(path);
        }
    };
    let is_complete = objects.visit_paths(SEARCHED_FILES_MAX, visit).await?;
    if !is_complete {
        paths.extend(paths_starting_with_text(&host, &request).await?);
    }
    let names = buckets.iter().map(|bucket| &bucket.name).filter(|name| request.matches(name));
    let buckets = names.map(|name| SearchHit::new("bucket", name, folder_url(name)));
    let files = paths.iter().map(|path| SearchHit::new("file", path, details_url(path)));
    let mut results: SearchResults = buckets.chain(files).take(request.limit).collect();
    results.omission = (!is_complete).then(|| {
        format!("Only the first {SEARCHED_FILES_MAX} files were searched. Type BUCKET/PREFIX, or search in a bucket.")
    });
    Ok(results)
}

async fn paths_starting_with_text(host: &Host, request: &SearchRequest) -> Result<Vec<String>, Problem> {
    let Some((bucket, prefix)) = request.text.split_once('/') else { return Ok(Vec::new()) };
    let query =
        ListQuery { prefix: Some(prefix.to_owned()), limit: Some(request.limit), ..ListQuery::default() };
    match visible_files(host, &request.caller, bucket, &query).await {
        // The text names no folder that the caller may read.
        Err(problem) if problem.status.is_client_error() && !problem.retryable => Ok(Vec::new()),
        page => Ok(page?.files.into_iter().map(|file| file.path).collect()),
    }
}

/// Returns up to a page of the files of `query` whose names contain `text` after the prefix, in any letter case.
pub(super) async fn search_folder(
    host: &Host,
    caller: &Caller,
    bucket: &str,
    mut query: ListQuery,
    text: &str,
) -> Result<FileList, Problem> {
    let (deadline, text) = (Instant::now() + FOLDER_SEARCH_TIME, text.to_lowercase());
    let key_start = bucket.len() + 1;
    let name_start = key_start + query.prefix.as_ref().map_or(0, String::len);
    let matches = |path: &str| !path.ends_with('/') && path[name_start..].to_lowercase().contains(&text);
    let mut files = Vec::new();
    let next = loop {
        let page = visible_files(host, caller, bucket, &query).await?;
        files.extend(page.files.into_iter().filter(|file| matches(&file.path)));
        if files.len() > ROWS_PER_PAGE {
            files.truncate(ROWS_PER_PAGE);
            break files.last().map(|file| file.path[key_start..].to_owned());
        }
        if page.next.is_none() || Instant::now() >= deadline {
            break page.next;
        }
        query.after = page.next;
    };
    Ok(FileList { files, folders: Vec::new(), next })
}
