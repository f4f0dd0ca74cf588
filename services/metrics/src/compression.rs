//! Decompresses what senders and targets deliver, within a limit.

use crate::pushed_samples::{DECODED_BYTES_MAX, DecodeError};
use common::decompression::{DecompressionError, append_snappy_block, read_bounded};
use flate2::read::MultiGzDecoder;

pub(crate) fn decompress_snappy(body: &[u8]) -> Result<Vec<u8>, DecodeError> {
    append_snappy_block(Vec::new(), body, DECODED_BYTES_MAX)
        .map_err(|error| decode_error(error, "in snappy's block format"))
}

pub(crate) fn decompress_gzip(body: &[u8]) -> Result<Vec<u8>, DecodeError> {
    read_bounded(MultiGzDecoder::new(body), DECODED_BYTES_MAX)
        .map_err(|error| decode_error(error, "valid gzip"))
}

fn decode_error(error: DecompressionError, expected: &str) -> DecodeError {
    match error {
        DecompressionError::TooLarge => DecodeError::TooLarge,
        DecompressionError::Malformed(why) => {
            DecodeError::Malformed(format!("the body is not {expected}: {why}"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;

    /// A small body cannot claim much memory, and one that was cut off is refused.
    #[test]
    fn output_is_bounded() {
        assert_eq!(decompress_snappy(b"\xff\xff\xff\xff\x07\0a"), Err(DecodeError::TooLarge));
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&vec![0; 1 << 20]).unwrap();
        let mebibyte = encoder.finish().unwrap();
        assert_eq!(decompress_gzip(&mebibyte).unwrap().len(), 1 << 20);
        assert_eq!(decompress_gzip(&mebibyte.repeat(1_000)), Err(DecodeError::TooLarge));
        assert!(matches!(decompress_gzip(&mebibyte[..mebibyte.len() - 1]), Err(DecodeError::Malformed(_))));
    }
}
