//! Hashes a stream on blocking threads while its owner stores or reads the next bytes. MD5 and SHA-256 run side by side,
//! each on one batch at a time.

use crate::{ByteStream, Error};
use bytes::Bytes;
use futures_util::TryStreamExt;
use futures_util::future::try_join;
use md5::Md5;
use sha2::{Digest, Sha256};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::task::JoinHandle;

/// A batch is hashed once it has this many bytes. Smaller batches overlap better; larger ones switch threads less often.
const BATCH_BYTES: usize = 256 << 10;

/// Or this many pieces, because a small piece may keep a large buffer alive.
const BATCH_PIECES_MAX: usize = 64;

/// Up to this size, hashing a batch takes less time than handing it to another thread.
const IN_PLACE_BYTES_MAX: usize = 16 << 10;

/// The digests to compute while staging.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hashes {
    /// Only the MD5, which the entity tag needs.
    Md5,
    /// The SHA-256 as well; it is stored with the object or part.
    Md5AndSha256,
}

pub(crate) struct Digests {
    pub(crate) md5: [u8; 16],
    pub(crate) sha256: Option<[u8; 32]>,
}

/// Computes the digests that [`Hashes`] names.
pub(crate) struct Hasher {
    md5: BackgroundDigest<Md5>,
    sha256: Option<BackgroundDigest<Sha256>>,
}

/// One digest, with a batch being collected and at most one being hashed.
#[derive(Default)]
struct BackgroundDigest<D> {
    /// The state after all earlier batches, unless `running` has it.
    state: D,
    running: Option<JoinHandle<D>>,
    batch: Vec<Bytes>,
    batch_bytes: usize,
}

impl Hasher {
    pub(crate) fn new(hashes: Hashes) -> Self {
        let sha256 = (hashes == Hashes::Md5AndSha256).then(BackgroundDigest::default);
        Self { md5: BackgroundDigest::default(), sha256 }
    }

    pub(crate) async fn update(&mut self, piece: Bytes) -> Result<(), Error> {
        if let Some(sha256) = &mut self.sha256 {
            sha256.update(piece.clone()).await?;
        }
        self.md5.update(piece).await
    }

    pub(crate) async fn finish(self) -> Result<Digests, Error> {
        let sha256 = async {
            match self.sha256 {
                Some(sha256) => Ok(Some(sha256.finish().await?.finalize().into())),
                None => Ok(None),
            }
        };
        let (md5, sha256) = try_join(self.md5.finish(), sha256).await?;
        Ok(Digests { md5: md5.finalize().into(), sha256 })
    }
}

/// The SHA-256 of all of `bytes`.
pub(crate) async fn hash_stream(mut bytes: ByteStream) -> Result<[u8; 32], Error> {
    let mut sha256 = BackgroundDigest::<Sha256>::default();
    while let Some(piece) = bytes.try_next().await? {
        sha256.update(piece).await?;
    }
    Ok(sha256.finish().await?.finalize().into())
}

impl<D: Digest + Default + Send + 'static> BackgroundDigest<D> {
    async fn update(&mut self, piece: Bytes) -> Result<(), Error> {
        self.batch_bytes += piece.len();
        self.batch.push(piece);
        if self.batch_bytes >= BATCH_BYTES || self.batch.len() >= BATCH_PIECES_MAX {
            self.start_batch().await?;
        }
        Ok(())
    }

    async fn finish(mut self) -> Result<D, Error> {
        self.start_batch().await?;
        self.take_state().await
    }

    async fn start_batch(&mut self) -> Result<(), Error> {
        let state = self.take_state().await?;
        let batch = std::mem::take(&mut self.batch);
        let hash = move || batch.iter().fold(state, D::chain_update);
        // A simulation runs on one thread, and another thread would make it irreproducible.
        if std::mem::take(&mut self.batch_bytes) <= IN_PLACE_BYTES_MAX
            || Handle::current().runtime_flavor() == RuntimeFlavor::CurrentThread
        {
            self.state = hash();
        } else {
            self.running = Some(common::task::spawn_blocking(hash));
        }
        Ok(())
    }

    async fn take_state(&mut self) -> Result<D, Error> {
        match self.running.take() {
            Some(running) => {
                running.await.map_err(|error| Error::internal(format!("hashing stopped: {error}")))
            }
            None => Ok(std::mem::take(&mut self.state)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The digests do not depend on how the bytes are cut, or on which thread hashes which batch.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn digests_match_one_pass() {
        let data: Bytes = (0..1_000_003_u32).map(|index| (index % 251) as u8).collect();
        for piece_bytes in [100, 5_000, 300_000, data.len()] {
            let mut hasher = Hasher::new(Hashes::Md5AndSha256);
            for piece in data.chunks(piece_bytes) {
                hasher.update(data.slice_ref(piece)).await.unwrap();
            }
            let digests = hasher.finish().await.unwrap();
            assert_eq!(digests.md5, <[u8; 16]>::from(Md5::digest(&data)));
            assert_eq!(digests.sha256, Some(Sha256::digest(&data).into()));
        }
    }
}
