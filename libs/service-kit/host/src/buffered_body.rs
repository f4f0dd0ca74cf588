//! Reads a whole request body for an extractor that would buffer it, within the node's budget.

use access::{MemoryAccount, Reservation};
use axum::body::{Body, Bytes, HttpBody};
use axum::http::StatusCode;
use common::text::is_clean;
use futures_util::StreamExt;
use http_routes::{Problem, UNCOUNTED_BYTES_MAX, decode_text_body, decoded_bytes_max};
use proto::Error;

/// Text exists as sent, as parsed, and as the handler encodes it again.
const TEXT_COPIES: usize = 3;

/// Reads up to `bytes_max` bytes, which hold their memory. With `is_text` it decodes them as a person's file.
pub(crate) async fn buffer_body(
    body: Body,
    bytes_max: usize,
    is_text: bool,
    account: &MemoryAccount,
) -> Result<Bytes, Problem> {
    let (copies, mut memory) = (if is_text { TEXT_COPIES } else { 1 }, account.empty());
    let declared = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    grow_to(&mut memory, declared.saturating_mul(copies)).await?;
    let (mut bytes, mut pieces) = (Vec::with_capacity(declared), body.into_data_stream());
    while let Some(piece) = pieces.next().await {
        let piece =
            piece.map_err(|error| Problem::request_timeout(format!("body did not arrive whole: {error}")))?;
        let length = bytes.len() + piece.len();
        if length > bytes_max {
            return Err(Problem::new(
                StatusCode::PAYLOAD_TOO_LARGE,
                format!("body exceeds the limit of {bytes_max} bytes"),
            ));
        }
        if length > bytes.capacity() {
            let capacity = length.next_power_of_two().min(bytes_max);
            grow_to(&mut memory, capacity * copies).await?;
            bytes.reserve_exact(capacity - bytes.len());
        }
        bytes.extend_from_slice(&piece);
    }
    if is_text && !is_clean(&bytes) {
        grow_to(&mut memory, decoded_bytes_max(&bytes, bytes_max).saturating_mul(copies)).await?;
        bytes = decode_text_body(&bytes, bytes_max)?.into_owned().into_bytes();
        memory.shrink_to(bytes.len() * copies);
    }
    Ok(Bytes::from_owner(memory.attach_to(bytes)))
}

/// Makes `memory` cover a buffer of `bytes`; a small one needs none.
pub(crate) async fn grow_to(memory: &mut Reservation, bytes: usize) -> Result<(), Error> {
    if bytes > UNCOUNTED_BYTES_MAX.max(memory.units()) {
        memory.grow(bytes - memory.units()).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use access::{MemoryClass, RequestMemory};
    use futures_util::stream;

    /// A body is counted for as long as its bytes live, with or without a declared length, and one without room may be retried.
    #[tokio::test(start_paused = true)]
    async fn bodies_hold_their_memory() {
        const BYTES: usize = 512 << 10;
        let account = RequestMemory::with_capacity(2 * BYTES).account("test", MemoryClass::Write);
        let sized = || Body::from(vec![7; BYTES]);
        let chunked = || Body::from_stream(stream::repeat(vec![7; BYTES / 8]).take(8).map(Ok::<_, Error>));
        for body in [sized, chunked] {
            let held = buffer_body(body(), BYTES, false, &account).await.unwrap();
            let refused = buffer_body(body(), BYTES, false, &account).await.unwrap_err();
            assert_eq!((refused.status.as_u16(), refused.retryable), (429, true));
            assert_eq!((held.len(), account.held_bytes()), (BYTES, BYTES));
        }
        assert_eq!(buffer_body(chunked(), BYTES - 1, false, &account).await.unwrap_err().status, 413);
    }
}
