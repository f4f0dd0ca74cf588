//! Encodes lists of sessions, a page at a time if they do not fit into memory.

use crate::query::hash_json;
use crate::session_record::{SESSIONS, SessionRecord, decode_session};
use bytes::Bytes;
use client::{Client, Error, Range};
use futures_util::stream::{BoxStream, try_unfold};
use futures_util::{StreamExt, TryStreamExt};
use service_host::{MemoryAccount, count_scans};
use service_registry_engine::splice_array;
use std::hash::{DefaultHasher, Hasher};

/// The keys that remain, and whether a row has been sent.
type ListingPosition = (Option<Range>, bool);

/// The sessions of `node`, or all.
#[derive(Clone)]
pub(crate) struct SessionListing {
    pub(crate) keys: Client,
    pub(crate) account: MemoryAccount,
    pub(crate) node: Option<String>,
}

impl SessionListing {
    /// A JSON array of those `sessions` that belong to the listing.
    pub(crate) fn encode(&self, sessions: &[(String, SessionRecord, u64)]) -> String {
        let listed = sessions.iter().filter(|(_, session, _)| {
            self.node.as_ref().is_none_or(|node| session.node.eq_ignore_ascii_case(node))
        });
        let rows = listed.map(|(id, session, revision)| session.to_json_row(id, *revision).to_string());
        format!("[{}]", Vec::from_iter(rows).join(","))
    }

    /// The index precedes the rows, so it takes a pass of its own.
    pub(crate) async fn read_hash(&self) -> Result<u64, Error> {
        let (mut frames, mut hasher) = (self.frames(), DefaultHasher::new());
        while let Some(frame) = frames.try_next().await? {
            hasher.write(&frame);
        }
        Ok(hash_json(hasher.finish().to_string()).0)
    }

    /// The parts of one JSON array, each with its memory.
    pub(crate) fn frames(&self) -> BoxStream<'static, Result<Bytes, Error>> {
        let listing = self.clone();
        try_unfold((Some(Range::prefix(SESSIONS)), false), move |position| {
            listing.clone().read_frame(position)
        })
        .boxed()
    }

    async fn read_frame(
        self,
        (rest, mut has_rows): ListingPosition,
    ) -> Result<Option<(Bytes, ListingPosition)>, Error> {
        let Some(range) = rest else { return Ok(None) };
        let reading = async {
            let page = self.keys.scan(range.clone()).next_page().await?;
            let (records, after) = page.map(|page| (page.records, page.cursor)).unwrap_or_default();
            let rows = self.encode(&Vec::from_iter(records.into_iter().filter_map(decode_session)));
            let frame = splice_array(&rows, &mut has_rows, after.is_none());
            client::meter_kept_bytes(frame.len()).await?;
            Ok::<_, Error>((frame, after))
        };
        let (page, mut memory) = count_scans(&self.account, reading).await;
        let (frame, after) = page?;
        memory.shrink_to(frame.len());
        let rest = after.is_some().then_some(Range { after, ..range });
        Ok(Some((Bytes::from_owner(memory.attach_to(frame.into_bytes())), (rest, has_rows))))
    }
}
