//! Reads a Produce request that exceeds the limit, without ever holding all of it.
//!
//! If the connection closed instead, the producer would repeat the request until it timed out. So the request is *trimmed*: it is
//! copied field by field, with null in place of each batch that does not fit. Those batches get `MESSAGE_TOO_LARGE`.

use crate::codec::DecodeError;
use crate::request::FrameError;

/// The room for all fields except the batches.
pub(crate) const FIELD_BYTES_MAX: usize = 256 << 10;

const DISCARD_STEP_BYTES: usize = 16 << 10;
const TRANSACTIONAL_ID_VERSION: i16 = 3;
const FLEXIBLE_VERSION: i16 = 9;

/// Where a frame's bytes come from.
pub(crate) trait FrameInput {
    /// Appends exactly `count` bytes to `output`.
    async fn append_to(&mut self, output: &mut Vec<u8>, count: usize) -> Result<(), FrameError>;
}

#[cfg(any(test, debug_assertions, feature = "fuzzing"))]
impl FrameInput for &[u8] {
    async fn append_to(&mut self, output: &mut Vec<u8>, count: usize) -> Result<(), FrameError> {
        output.extend(self.split_off(..count).ok_or(DecodeError::Truncated)?);
        Ok(())
    }
}

/// Reads the `length` bytes that follow the API key, and appends them to `output` with at most `batch_bytes_max` of batches.
pub(crate) async fn read_trimmed(
    input: &mut impl FrameInput,
    output: &mut Vec<u8>,
    length: usize,
    batch_bytes_max: usize,
) -> Result<(), FrameError> {
    let mut trimmer = ProduceTrimmer {
        input,
        output,
        unread_bytes: length,
        field_bytes_left: FIELD_BYTES_MAX,
        batch_bytes_left: batch_bytes_max,
        is_flexible: false,
    };
    trimmer.copy_request().await?;
    trimmer.discard(trimmer.unread_bytes).await
}

struct ProduceTrimmer<'a, I> {
    input: &'a mut I,
    output: &'a mut Vec<u8>,
    unread_bytes: usize,
    field_bytes_left: usize,
    batch_bytes_left: usize,
    is_flexible: bool,
}

impl<I: FrameInput> ProduceTrimmer<'_, I> {
    async fn copy_request(&mut self) -> Result<(), FrameError> {
        let version = i16::from_be_bytes(self.copy_fixed().await?);
        let _correlation_id: [u8; 4] = self.copy_fixed().await?;
        // The client id is classic in every version.
        self.copy_string().await?;
        self.is_flexible = version >= FLEXIBLE_VERSION;
        self.copy_tagged_fields().await?;
        if version >= TRANSACTIONAL_ID_VERSION {
            self.copy_string().await?;
        }
        let _acks_and_timeout: [u8; 6] = self.copy_fixed().await?;
        for _topic in 0..self.copy_length().await? {
            self.copy_string().await?;
            for _partition in 0..self.copy_length().await? {
                let _index: [u8; 4] = self.copy_fixed().await?;
                self.copy_batch_if_it_fits().await?;
                self.copy_tagged_fields().await?;
            }
            self.copy_tagged_fields().await?;
        }
        self.copy_tagged_fields().await
    }

    async fn copy_batch_if_it_fits(&mut self) -> Result<(), FrameError> {
        let start = self.output.len();
        let length = self.copy_length().await?;
        if let Some(left) = self.batch_bytes_left.checked_sub(length) {
            self.batch_bytes_left = left;
            return self.copy(length).await;
        }
        let null: &[u8] = if self.is_flexible { &[0] } else { &[0xff; 4] };
        self.output.truncate(start);
        self.output.extend(null);
        self.discard(length).await
    }

    async fn copy_tagged_fields(&mut self) -> Result<(), FrameError> {
        if self.is_flexible {
            for _ in 0..self.copy_varint().await? {
                let _tag = self.copy_varint().await?;
                let length = self.copy_varint().await?;
                self.copy_field(length).await?;
            }
        }
        Ok(())
    }

    async fn copy_string(&mut self) -> Result<(), FrameError> {
        let length = match self.is_flexible {
            true => self.copy_length().await?,
            false => i16::from_be_bytes(self.copy_fixed().await?).try_into().unwrap_or(0),
        };
        self.copy_field(length).await
    }

    /// The length of an array or of bytes. It is 0 for null, and for the negative ones, which the decoder refuses later.
    async fn copy_length(&mut self) -> Result<usize, FrameError> {
        Ok(match self.is_flexible {
            true => self.copy_varint().await?.saturating_sub(1),
            false => i32::from_be_bytes(self.copy_fixed().await?).try_into().unwrap_or(0),
        })
    }

    async fn copy_varint(&mut self) -> Result<usize, FrameError> {
        let start = self.output.len();
        for _ in 0..5 {
            self.copy_field(1).await?;
            if let Some(value) = common::varint::read(&mut &self.output[start..]) {
                return Ok(usize::try_from(value).map_err(|_| DecodeError::InvalidLength)?);
            }
        }
        Err(DecodeError::InvalidLength.into())
    }

    async fn copy_fixed<const N: usize>(&mut self) -> Result<[u8; N], FrameError> {
        self.copy_field(N).await?;
        Ok(*self.output.last_chunk().expect("the bytes have just been copied"))
    }

    async fn copy_field(&mut self, count: usize) -> Result<(), FrameError> {
        self.field_bytes_left =
            self.field_bytes_left.checked_sub(count).ok_or(DecodeError::TooManyElements)?;
        self.copy(count).await
    }

    async fn copy(&mut self, count: usize) -> Result<(), FrameError> {
        self.unread_bytes = self.unread_bytes.checked_sub(count).ok_or(DecodeError::Truncated)?;
        self.input.append_to(self.output, count).await
    }

    async fn discard(&mut self, count: usize) -> Result<(), FrameError> {
        self.unread_bytes = self.unread_bytes.checked_sub(count).ok_or(DecodeError::Truncated)?;
        let mut scratch = Vec::with_capacity(DISCARD_STEP_BYTES);
        for done in (0..count).step_by(DISCARD_STEP_BYTES) {
            scratch.clear();
            self.input.append_to(&mut scratch, DISCARD_STEP_BYTES.min(count - done)).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{Encoder, WireField};
    use crate::dispatch::APIS;
    use crate::produce::{ProducePartition, ProduceRequest, ProduceTopic};

    fn request(version: i16, sizes: [Option<usize>; 4]) -> Vec<u8> {
        let partitions =
            sizes.map(|size| ProducePartition { index: 1, records: size.map(|size| vec![7; size].into()) });
        let topics = vec![ProduceTopic { name: "topic".into(), partitions: partitions.into() }];
        let mut encoder = Encoder::new(version, version >= APIS[0].first_flexible_version);
        encoder.put_no_tagged_fields();
        ProduceRequest { transactional_id: Some("id".into()), topics, ..Default::default() }
            .encode(&mut encoder);
        [&version.to_be_bytes()[..], b"corr\0\x01c", &encoder.into_segments().concat()].concat()
    }

    /// In every version, only the batches beyond the limit are dropped, and the next frame stays unread.
    #[tokio::test]
    async fn batches_that_do_not_fit_become_null() {
        for version in APIS[0].versions.clone() {
            let whole = request(version, [600, 50_000, 400, 1].map(Some));
            let stream = [&whole[..], b"next"].concat();
            let (mut input, mut output) = (&stream[..], Vec::new());
            read_trimmed(&mut input, &mut output, whole.len(), 1_000).await.unwrap();
            assert_eq!(output, request(version, [Some(600), None, Some(400), None]));
            assert_eq!(input, b"next");
            assert!(read_trimmed(&mut &stream[..], &mut output, whole.len() - 1, 1_000).await.is_err());
        }
    }
}
