//! Decompression that stops at a limit, whatever the input claims.

use std::io::Read;

/// The densest element of Snappy copies 64 bytes and takes three.
const SNAPPY_RATIO_MAX: usize = 22;

/// Why input was not decompressed: the two cases that protocols report differently.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DecompressionError {
    /// The output would exceed the limit.
    TooLarge,
    /// What is wrong with the input.
    Malformed(String),
}

/// All output of `decoder`.
///
/// # Errors
/// If it fails, or has more than `bytes_max`.
pub fn read_bounded(decoder: impl Read, bytes_max: usize) -> Result<Vec<u8>, DecompressionError> {
    let mut output = Vec::new();
    decoder.take((bytes_max as u64).saturating_add(1)).read_to_end(&mut output).map_err(malformed)?;
    if output.len() > bytes_max { Err(DecompressionError::TooLarge) } else { Ok(output) }
}

/// Returns `output` with the contents of a raw Snappy block after it. Allocates no more than the block can hold.
///
/// # Errors
/// If the block is damaged, or both together would exceed `bytes_max`.
pub fn append_snappy_block(
    mut output: Vec<u8>,
    block: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, DecompressionError> {
    let (start, length) = (output.len(), snap::raw::decompress_len(block).map_err(malformed)?);
    if length > bytes_max.saturating_sub(start) {
        return Err(DecompressionError::TooLarge);
    }
    if length > block.len().saturating_mul(SNAPPY_RATIO_MAX) {
        return Err(malformed("a Snappy block claims more than it can hold"));
    }
    output.resize(start + length, 0);
    snap::raw::Decoder::new().decompress(block, &mut output[start..]).map_err(malformed)?;
    Ok(output)
}

fn malformed(reason: impl ToString) -> DecompressionError {
    DecompressionError::Malformed(reason.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limit is exact and counts earlier output, and a few bytes cannot claim megabytes.
    #[test]
    fn output_is_bounded() {
        assert_eq!(read_bounded(&b"abc"[..], 3), Ok(b"abc".into()));
        assert_eq!(read_bounded(std::io::repeat(0), 3), Err(DecompressionError::TooLarge));
        let block = snap::raw::Encoder::new().compress_vec(b"bc").unwrap();
        assert_eq!(append_snappy_block(b"a".into(), &block, 3), Ok(b"abc".into()));
        assert_eq!(append_snappy_block(b"a".into(), &block, 2), Err(DecompressionError::TooLarge));
        let claim = append_snappy_block(Vec::new(), b"\xff\xff\x7f", usize::MAX);
        assert_eq!(claim, Err(malformed("a Snappy block claims more than it can hold")));
    }
}
