//! Decompresses what senders and targets deliver, within a limit. Each function adds its output to `charge` before it allocates.

use crate::decoding::{DECODED_BYTES_MAX, DecodeError};
use common::decompression::{DecompressionError, append_snappy_block, read_bounded};
use common::text::{self, TextErrorKind};
use common::varint;
use flate2::read::MultiGzDecoder;
use service_series::MemoryCharge;
use std::borrow::Cow;

/// The buffers and tables of a decoder.
const DECODER_BYTES: usize = 384 << 10;

/// One block, as remote write sends it.
pub fn decompress_snappy(body: &[u8], charge: &MemoryCharge) -> Result<Vec<u8>, DecodeError> {
    let claimed = varint::read(&mut &*body).filter(|bytes| *bytes <= DECODED_BYTES_MAX as u64);
    charge.add(claimed.unwrap_or(0) as usize)?;
    append_snappy_block(Vec::new(), body, DECODED_BYTES_MAX)
        .map_err(|error| decode_error(error, "in snappy's block format"))
}

/// Joins all members of the file.
pub fn decompress_gzip(body: &[u8], charge: &mut MemoryCharge) -> Result<Vec<u8>, DecodeError> {
    decode_within_charge(body, charge, |bytes_max| {
        read_bounded(MultiGzDecoder::new(body), bytes_max).map_err(|error| decode_error(error, "valid gzip"))
    })
}

/// Snappy's format for streams, as opposed to one block.
pub fn decompress_framed_snappy(body: &[u8], charge: &mut MemoryCharge) -> Result<Vec<u8>, DecodeError> {
    decode_within_charge(body, charge, |bytes_max| {
        read_bounded(snap::read::FrameDecoder::new(body), bytes_max)
            .map_err(|error| decode_error(error, "in snappy's framing format"))
    })
}

/// The text of a file, however a person's tools have saved it.
pub fn decode_file<'a>(file: &'a [u8], charge: &mut MemoryCharge) -> Result<Cow<'a, [u8]>, DecodeError> {
    if text::is_clean(file) {
        return Ok(file.into());
    }
    let decode = |bytes_max| {
        text::read_bytes(file, bytes_max).map_err(|error| match error.kind {
            _ if error.is_too_large() => DecodeError::TooLarge,
            TextErrorKind::Binary(_) => DecodeError::Unsupported(error.to_string()),
            _ => DecodeError::Malformed(error.to_string()),
        })
    };
    decode_within_charge(file, charge, decode).map(Cow::Owned)
}

/// Gives `decode` the likely size of its output as a limit, and the largest one only if that was too small.
fn decode_within_charge(
    input: &[u8],
    charge: &mut MemoryCharge,
    decode: impl Fn(usize) -> Result<Vec<u8>, DecodeError>,
) -> Result<Vec<u8>, DecodeError> {
    // A gzip file ends with the size of its last member.
    let claimed =
        input.last_chunk().filter(|_| text::is_gzip(input)).map(|size| u32::from_le_bytes(*size) as usize);
    let (likely, before) =
        (claimed.unwrap_or(input.len()).saturating_add(1).min(DECODED_BYTES_MAX), charge.bytes());
    let mut attempt = |bytes_max: usize| {
        // The output is copied as it grows.
        charge.resize(before + 2 * bytes_max + DECODER_BYTES)?;
        decode(bytes_max)
    };
    let output = match attempt(likely) {
        Err(DecodeError::TooLarge) if likely < DECODED_BYTES_MAX => attempt(DECODED_BYTES_MAX),
        result => result,
    }?;
    charge.resize(before + output.len())?;
    Ok(output)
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
    use crate::decoding::test_meter;
    use std::io::Write;

    /// A small body cannot claim much memory, and one that was cut off is refused.
    #[test]
    fn output_is_bounded() {
        let charge = &mut test_meter(128 << 20).empty();
        assert_eq!(decompress_snappy(b"\xff\xff\xff\xff\x07\0a", charge), Err(DecodeError::TooLarge));
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        encoder.write_all(&vec![0; 1 << 20]).unwrap();
        let mebibyte = encoder.finish().unwrap();
        assert_eq!(decompress_gzip(&mebibyte, charge).unwrap().len(), 1 << 20);
        assert_eq!(decompress_gzip(&mebibyte.repeat(1_000), charge), Err(DecodeError::TooLarge));
        assert!(matches!(
            decompress_gzip(&mebibyte[..mebibyte.len() - 1], charge),
            Err(DecodeError::Malformed(_))
        ));
        assert!(matches!(
            decompress_gzip(&mebibyte, &mut test_meter(1 << 20).empty()),
            Err(DecodeError::Node(_))
        ));
    }
}
