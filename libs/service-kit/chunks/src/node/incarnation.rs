//! Chooses the space's incarnation for a first placement. If the placement was lost with its shard, the space is still the one that
//! the chunks name, and under another incarnation none of them would ever be deleted.

use super::ChunkNode;
use crate::format::SpaceIncarnation;
use crate::records::{COMMITTED, LOST_PLACEMENT_KEY, parse_blob_record};
use client::Error;

impl ChunkNode {
    pub(super) async fn choose_incarnation(
        &self,
        random: SpaceIncarnation,
    ) -> Result<SpaceIncarnation, Error> {
        if self.records.get::<u64>(LOST_PLACEMENT_KEY).await?.is_none() {
            return Ok(random);
        }
        if let Some(placement) = self.cached_placement() {
            return Ok(placement.space);
        }
        let records = self.records.scan(COMMITTED).next_page().await?.map(|page| page.records);
        for record in records.unwrap_or_default() {
            if let Some(chunk) =
                parse_blob_record(&record.key, &record.value).and_then(|blob| blob.chunks().next())
                && let Ok((header, _)) = self.store.read(chunk, 0..0).await
            {
                return Ok(header.space);
            }
        }
        Ok(random)
    }
}
