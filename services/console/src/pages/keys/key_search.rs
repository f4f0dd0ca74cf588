//! Finds spaces and keys for the console's search box. A prefix finds any key; other text only those that a bounded scan reaches.

use super::spaces::list_spaces;
use crate::form::build_url_in_space;
use access::display_key;
use bytes::Bytes;
use client::{Client, Error, Range};
use common::sort::SortIndirect;
use futures_util::future::join_all;
use service_host::{Failure, Host, PermissionTarget, Right, SearchHit, SearchRequest, SearchResults};

const SPACES_MAX: usize = 64;

/// How much is read to find text inside keys. The spaces share it equally.
const SCANNED_KEYS_MAX: usize = 10_000;
const SCANNED_BYTES_MAX: usize = 4 << 20;

const PAGE_BYTES_MAX: u32 = 64 << 10;

/// The keys of one space that match.
struct SpaceMatches {
    keys: Vec<Bytes>,
    is_complete: bool,
}

pub(crate) async fn search(host: &Host, request: &SearchRequest) -> Result<SearchResults, Failure> {
    let mut spaces = list_spaces(host).await?.spaces;
    spaces.retain(|space| {
        space.is_open_user_space(host)
            && request.caller.may(Right::Read, PermissionTarget::Keys(&space.name, b"")).is_ok()
    });
    let named = spaces.iter().filter(|space| request.matches(&space.name));
    let mut results: SearchResults = named
        .map(|space| SearchHit::new("space", &space.name, build_url_in_space(&space.name, "/keys", &[])))
        .collect();
    let (mut omissions, mut partial, mut keys) = (Vec::new(), Vec::new(), Vec::new());
    if spaces.len() > SPACES_MAX {
        omissions.push(format!("Keys were searched in {SPACES_MAX} of {} spaces.", spaces.len()));
        spaces.sort_indirect_by_key(|space| space.keys == 0);
        spaces.truncate(SPACES_MAX);
    }
    let searches =
        spaces.iter().map(|space| search_space(host.client().space(&space.name), request, spaces.len()));
    for (space, matches) in spaces.iter().zip(join_all(searches).await) {
        match matches {
            Ok(matches) => {
                partial.extend((!matches.is_complete).then_some(space.name.as_str()));
                keys.extend(matches.keys.into_iter().map(|key| (&space.name, key)));
            }
            Err(error) => omissions.push(format!("The space {} was not searched: {error}.", space.name)),
        }
    }
    if !partial.is_empty() {
        omissions.push(format!(
            "In these large spaces, some keys are found only by their prefix: {}.",
            partial.join(", ")
        ));
    }
    keys.sort_indirect_by_key(|(_, key)| !key.starts_with(request.text.as_bytes()));
    results.hits.extend(keys.iter().map(|(space, key)| key_hit(space, key)));
    results.hits.truncate(request.limit);
    results.omission = (!omissions.is_empty()).then(|| omissions.join(" "));
    Ok(results)
}

fn key_hit(space: &str, key: &[u8]) -> SearchHit {
    let name = if space == proto::DEFAULT_SPACE {
        display_key(key)
    } else {
        format!("{} (in {space})", display_key(key))
    };
    SearchHit::new("key", name, build_url_in_space(space, "/keys/key", &[("key", key)]))
}

async fn search_space(
    client: Client,
    request: &SearchRequest,
    space_count: usize,
) -> Result<SpaceMatches, Error> {
    let (mut keys, prefix) = (Vec::new(), request.text.as_bytes());
    let page_records = u32::try_from(request.limit).unwrap_or(u32::MAX);
    let mut pages = client.scan(Range { page_records, page_bytes: PAGE_BYTES_MAX, ..Range::prefix(prefix) });
    while keys.len() < request.limit
        && let Some(page) = pages.next_page().await?
    {
        // Copies, which do not keep the values in memory.
        keys.extend(page.records.iter().map(|record| Bytes::copy_from_slice(&record.key)));
    }
    let (mut pages, mut count, mut bytes) =
        (client.scan(Range { page_bytes: PAGE_BYTES_MAX, ..Range::default() }), 0, 0);
    while keys.len() < request.limit
        && let Some(page) = pages.next_page().await?
    {
        for record in &page.records {
            (count, bytes) = (count + 1, bytes + record.key.len() + record.value.len());
            if keys.len() < request.limit
                && !record.key.starts_with(prefix)
                && request.matches(&String::from_utf8_lossy(&record.key))
            {
                keys.push(Bytes::copy_from_slice(&record.key));
            }
        }
        if page.cursor.is_some()
            && (count >= SCANNED_KEYS_MAX / space_count || bytes >= SCANNED_BYTES_MAX / space_count)
        {
            return Ok(SpaceMatches { keys, is_complete: false });
        }
    }
    Ok(SpaceMatches { keys, is_complete: true })
}
