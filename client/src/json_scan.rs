//! Reads the pages of a scan that leaves out values or shards. They come from the JSON listing, because a batch can express neither.

use crate::failover::RetryAndTimeoutPolicy;
use crate::wire::{decode_json_bytes, url_escape};
use crate::{Client, Error};
use futures_util::FutureExt;
use proto::request::item::Record;
use proto::{Consistency, Revision, SHARDS_MAX, ShardId, ShardSet, Version};
use serde::Deserialize;
use std::time::Duration;

/// The listing's limit.
const PAGE_RECORDS_MAX: u32 = 1_000;

/// The most time that a node gets for a page.
const NODE_TIMEOUT_MAX: Duration = Duration::from_secs(30);

#[derive(Debug, Default)]
pub(crate) struct JsonScanState {
    /// The node's cursor; `None` before the first page and after the last.
    pub(crate) cursor: Option<String>,
    /// The listing's start, which all its pages must name.
    pub(crate) start: Vec<u8>,
    pub(crate) is_keys_only: bool,
    pub(crate) allows_partial: bool,
    pub(crate) missing: ShardSet,
}

#[derive(Deserialize)]
struct PageJson {
    keys: Vec<KeyJson>,
    cursor: Option<String>,
    #[serde(default)]
    missing_shards: Vec<u32>,
}

#[derive(Deserialize)]
struct KeyJson {
    key: String,
    #[serde(default)]
    value: String,
    version: u64,
    revision: u64,
    #[serde(default)]
    b64: bool,
}

impl JsonScanState {
    /// The next page's records, and the cursor that follows them.
    pub(crate) async fn read_page(
        &mut self,
        client: &Client,
        prefix: &[u8],
        limit: u32,
    ) -> Result<(Vec<Record>, Option<String>), Error> {
        let timeout = (client.options.deadline * 3 / 4).min(NODE_TIMEOUT_MAX);
        let consistency = match client.options.consistency {
            _ if client.options.following.is_some() => String::new(),
            Consistency::Stale { lag_ms_max: None } => "&consistency=stale".to_owned(),
            // A replica that lags would count as a group that is down.
            Consistency::Stale { lag_ms_max: Some(ms) } if !self.allows_partial => {
                format!("&consistency=stale&max-lag={ms}")
            }
            _ => String::new(),
        };
        let partial = if self.allows_partial {
            format!("&partial=true&skip-shards={}", self.missing)
        } else {
            String::new()
        };
        let keys_only = if self.is_keys_only { "&keys-only=true" } else { "" };
        let path = format!(
            "/v1/spaces/{}/kv?prefix={}&start={}&limit={}&timeout={}{consistency}{partial}{keys_only}{}",
            client.options.space.checked_name()?,
            url_escape(prefix),
            url_escape(&self.start),
            limit.min(PAGE_RECORDS_MAX),
            timeout.as_millis().max(1),
            self.cursor.as_ref().map(|cursor| format!("&cursor={}", url_escape(cursor))).unwrap_or_default(),
        );
        // Shared, because the futures of a scan must be `Sync`.
        let response = client.send_http(&path, None, RetryAndTimeoutPolicy::SafeWithin(timeout)).shared();
        let body = response.await?;
        let page: PageJson = serde_json::from_slice(&body).map_err(Error::malformed_reply)?;
        let record = |KeyJson { key, value, version, revision, b64 }| {
            let [key, value] =
                [key, value].map(|text| decode_json_bytes(text, b64).map_err(Error::malformed_reply));
            Ok(Record { key: key?, value: value?, version: Version(version), revision: Revision(revision) })
        };
        let records = page.keys.into_iter().map(record).collect::<Result<_, Error>>()?;
        for shard in page.missing_shards.into_iter().filter(|shard| *shard < SHARDS_MAX) {
            self.missing.insert(ShardId(shard));
        }
        Ok((records, page.cursor))
    }
}
