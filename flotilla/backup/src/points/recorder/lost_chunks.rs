//! Notices when the cluster can read a lost chunk again, as after a disk was put back. Otherwise all later points would lack it.

use crate::format::damage::ChunkSet;
use service_host::chunks::BlobId;
use std::ops::Bound;
use std::time::Duration;
use tokio::time::timeout;

/// A point stops asking after this many chunks that are still lost.
const MISSES_MAX: usize = 4;

/// While a node is down, the read of a lost chunk waits for it.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// Takes turns among the lost chunks, so that those that are gone for good hide no others.
#[derive(Default)]
pub(super) struct LostChunkProber {
    last_probed: Option<(BlobId, u32)>,
}

impl LostChunkProber {
    /// Some of the `lost` chunks that are back; all of them if none is still lost.
    pub(super) async fn find_readable(
        &mut self,
        lost: &ChunkSet,
        is_readable: impl AsyncFn(BlobId, u32) -> bool,
    ) -> ChunkSet {
        let start = self.last_probed.map_or(Bound::Unbounded, Bound::Excluded);
        let (mut found, mut misses) = (ChunkSet::new(), 0);
        for &(blob, number) in lost.range((start, Bound::Unbounded)).chain(lost).take(lost.len()) {
            self.last_probed = Some((blob, number));
            match timeout(READ_TIMEOUT, is_readable(blob, number)).await {
                Ok(true) => drop(found.insert((blob, number))),
                Ok(false) if misses + 1 < MISSES_MAX => misses += 1,
                _ => break,
            }
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Chunks that are back are found behind one that does not answer, and behind those that stay lost.
    #[tokio::test(start_paused = true)]
    async fn lost_chunks_take_turns() {
        let blob: BlobId = "1".repeat(32).parse().unwrap();
        let (mut lost, mut prober) = (ChunkSet::new(), LostChunkProber::default());
        lost.extend((0..1_006).map(|number| (blob, number)));
        for expected in [0, 0, 1_000] {
            let is_readable = async |_: BlobId, number: u32| {
                if number == 0 { std::future::pending().await } else { number > 5 }
            };
            assert_eq!(prober.find_readable(&lost, is_readable).await.len(), expected);
        }
    }
}
