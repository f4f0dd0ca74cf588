//! The body of an S3 request, as XML and in the aws-chunked encoding. How the network splits a body must not change what it
//! decodes to.

use super::aws_chunked::AwsChunkedDecoder;
use crate::checksum::{Checksum, ChecksumAlgorithm};
use crate::error::S3Error;
use crate::xml::reader::Element;
use bytes::Bytes;

fn decode_chunks(body: &[u8], piece_bytes: usize) -> Result<(Vec<u8>, Option<Checksum>), S3Error> {
    // A fuzzer cannot guess a signature, so none is verified.
    let form = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER";
    let mut decoder = AwsChunkedDecoder::new(form, Some(ChecksumAlgorithm::Crc32), None)?;
    let mut decoded = Vec::new();
    for piece in body.chunks(piece_bytes) {
        decoder.feed(Bytes::copy_from_slice(piece));
        while let Some(data) = decoder.next_data()? {
            decoded.extend_from_slice(&data);
        }
    }
    Ok((decoded, decoder.finish()?))
}

/// Panics if the input shows a fault.
pub fn check(body: &[u8]) {
    drop(Element::parse(body, "Delete"));
    assert_eq!(decode_chunks(body, 3).ok(), decode_chunks(body, usize::MAX).ok());
}
