//! The body of an S3 request, as an XML document and in the aws-chunked encoding. How the network splits a body must not change
//! what it decodes to.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../services/s3/src/payload/aws_chunked.rs"]
mod aws_chunked;
#[expect(dead_code, reason = "only the parsing of trailers is wanted")]
#[path = "../../../services/s3/src/checksum.rs"]
mod checksum;
#[expect(dead_code, reason = "what operations do with a document")]
#[path = "../../../services/s3/src/xml/reader.rs"]
mod xml;

/// The service's own errors would bring in the cluster's client.
mod error {
    pub(crate) enum ErrorCode {
        BadDigest,
        IncompleteBody,
        InvalidRequest,
        MalformedTrailerError,
        MalformedXML,
        NotImplemented,
    }

    pub(crate) struct S3Error;

    impl S3Error {
        pub(crate) fn new(_code: ErrorCode, _message: impl Into<String>) -> Self {
            Self
        }
    }
}

/// A fuzzer cannot guess a signature, so this accepts any.
mod auth {
    use crate::error::S3Error;

    pub(crate) struct ChunkSignatureVerifier;

    impl ChunkSignatureVerifier {
        pub(crate) fn verify_chunk(&mut self, _sha256: &[u8], _signature: &str) -> Result<(), S3Error> {
            Ok(())
        }

        pub(crate) fn verify_trailers(&mut self, _trailers: &str, _signature: &str) -> Result<(), S3Error> {
            Ok(())
        }
    }
}

use aws_chunked::AwsChunkedDecoder;
use bytes::Bytes;
use checksum::{Checksum, ChecksumAlgorithm};
use error::S3Error;

fn decode_chunks(body: &[u8], piece_bytes: usize) -> Result<(Vec<u8>, Option<Checksum>), S3Error> {
    let form = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER";
    let mut decoder =
        AwsChunkedDecoder::new(form, Some(ChecksumAlgorithm::Crc32), Some(auth::ChunkSignatureVerifier))?;
    let mut decoded = Vec::new();
    for piece in body.chunks(piece_bytes) {
        decoder.feed(Bytes::copy_from_slice(piece));
        while let Some(data) = decoder.next_data()? {
            decoded.extend_from_slice(&data);
        }
    }
    Ok((decoded, decoder.finish()?))
}

fuzz::target!(|body: &[u8]| {
    drop(xml::Element::parse(body, "Delete"));
    assert_eq!(decode_chunks(body, 3).ok(), decode_chunks(body, usize::MAX).ok());
});
