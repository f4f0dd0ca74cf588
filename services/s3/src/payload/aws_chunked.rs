//! Decodes the `aws-chunked` content encoding, and verifies its signatures. It does no I/O and copies no data.
//!
//! ```text
//!   <length in hex>[;chunk-signature=<hex>]\r\n<data>\r\n     any number of times
//!   0[;chunk-signature=<hex>]\r\n
//!   [x-amz-checksum-crc32:<base64>\r\n]
//!   [x-amz-trailer-signature:<hex>\r\n]
//!   \r\n
//! ```

use crate::auth::ChunkSignatureVerifier;
use crate::checksum::{Checksum, ChecksumAlgorithm};
use crate::error::{ErrorCode, S3Error};
use bytes::Bytes;
use sha2::{Digest, Sha256};

/// The limit for a chunk's header, and for all trailers together.
const FRAMING_BYTES_MAX: usize = 1 << 10;

pub(super) struct AwsChunkedDecoder {
    input: Bytes,
    position: Position,
    /// The part of a chunk's header, or of the trailers, that has arrived.
    framing: Vec<u8>,
    /// The trailer that `x-amz-trailer` announced.
    trailer: Option<ChecksumAlgorithm>,
    /// `None` if the chunks are unsigned, or no signatures are checked.
    signatures: Option<SignatureCheck>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Position {
    Header,
    /// In a chunk's data, with this many bytes left; never zero.
    Data(u64),
    AfterData,
    Trailers,
}

struct SignatureCheck {
    verifier: ChunkSignatureVerifier,
    /// From the current chunk's header.
    signature: String,
    /// Of the current chunk's data.
    sha256: Sha256,
}

fn malformed(why: &str) -> S3Error {
    S3Error::new(ErrorCode::IncompleteBody, format!("the body is not valid aws-chunked: {why}"))
}

impl AwsChunkedDecoder {
    /// `form` is the value of `x-amz-content-sha256`.
    pub(super) fn new(
        form: &str,
        trailer: Option<ChecksumAlgorithm>,
        verifier: Option<ChunkSignatureVerifier>,
    ) -> Result<Self, S3Error> {
        let verifier = match form {
            "STREAMING-UNSIGNED-PAYLOAD-TRAILER" => None,
            "STREAMING-AWS4-HMAC-SHA256-PAYLOAD" | "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER" => verifier,
            _ => {
                return Err(S3Error::new(
                    ErrorCode::NotImplemented,
                    "chunks must be unsigned, or signed with AWS4-HMAC-SHA256",
                ));
            }
        };
        let signatures = verifier.map(|verifier| SignatureCheck {
            verifier,
            signature: String::new(),
            sha256: Sha256::new(),
        });
        Ok(Self { input: Bytes::new(), position: Position::Header, framing: Vec::new(), trailer, signatures })
    }

    /// Takes the next piece of the body, after [`next_data`](Self::next_data) has returned `None`.
    pub(super) fn feed(&mut self, piece: Bytes) {
        assert!(self.input.is_empty(), "the previous piece is decoded first");
        self.input = piece;
    }

    /// The next piece of data, or `None` if that takes more input.
    pub(super) fn next_data(&mut self) -> Result<Option<Bytes>, S3Error> {
        while !self.input.is_empty() {
            match self.position {
                Position::Data(remaining) => return self.take_data(remaining).map(Some),
                Position::Trailers => self.take_framing(self.input.len())?,
                Position::Header | Position::AfterData => {
                    let line_end = self.input.iter().position(|byte| *byte == b'\n');
                    self.take_framing(line_end.map_or(self.input.len(), |end| end + 1))?;
                    if line_end.is_some() {
                        self.position = self.parse_line()?;
                        self.framing.clear();
                    }
                }
            }
        }
        Ok(None)
    }

    /// Checks the end of the body, and returns the checksum from its trailer.
    pub(super) fn finish(self) -> Result<Option<Checksum>, S3Error> {
        if self.position != Position::Trailers {
            return Err(malformed("it ends before its last chunk"));
        }
        let wrong_trailers = || {
            S3Error::new(
                ErrorCode::MalformedTrailerError,
                "the trailers differ from those that x-amz-trailer names",
            )
        };
        let (mut checksum, mut signature) = (None, "");
        // Clients differ in their line ends and empty lines here.
        for line in str::from_utf8(&self.framing)
            .map_err(|_| wrong_trailers())?
            .lines()
            .filter(|line| !line.is_empty())
        {
            let (name, value) = line.split_once(':').ok_or_else(wrong_trailers)?;
            match self.trailer.filter(|algorithm| name.eq_ignore_ascii_case(algorithm.header_name())) {
                Some(algorithm) if checksum.is_none() => {
                    checksum = Some(Checksum::parse(algorithm, value.trim())?)
                }
                _ if name.eq_ignore_ascii_case("x-amz-trailer-signature") => signature = value.trim(),
                _ => return Err(wrong_trailers()),
            }
        }
        if self.trailer.is_some() && checksum.is_none() {
            return Err(wrong_trailers());
        }
        if let (Some(checksum), Some(mut check)) = (&checksum, self.signatures) {
            check
                .verifier
                .verify_trailers(&format!("{}:{checksum}\n", checksum.algorithm.header_name()), signature)?;
        }
        Ok(checksum)
    }

    fn take_data(&mut self, remaining: u64) -> Result<Bytes, S3Error> {
        let data =
            self.input.split_to(usize::try_from(remaining).unwrap_or(usize::MAX).min(self.input.len()));
        if let Some(check) = &mut self.signatures {
            check.sha256.update(&data);
        }
        self.position = match remaining - data.len() as u64 {
            0 => self.verify_chunk().map(|()| Position::AfterData)?,
            remaining => Position::Data(remaining),
        };
        Ok(data)
    }

    fn take_framing(&mut self, bytes: usize) -> Result<(), S3Error> {
        if self.framing.len() + bytes > FRAMING_BYTES_MAX {
            return Err(malformed("a chunk's header or the trailers are too long"));
        }
        self.framing.extend_from_slice(&self.input.split_to(bytes));
        Ok(())
    }

    /// Parses the complete line in `framing`, and returns what follows it.
    fn parse_line(&mut self) -> Result<Position, S3Error> {
        let line = str::from_utf8(&self.framing).ok().and_then(|line| line.strip_suffix("\r\n"));
        if self.position == Position::AfterData {
            return if line == Some("") {
                Ok(Position::Header)
            } else {
                Err(malformed("a chunk is longer than its header says"))
            };
        }
        let line = line.unwrap_or_default();
        let (length, signature) = line.split_once(";chunk-signature=").unwrap_or((line, ""));
        let length = u64::from_str_radix(length, 16)
            .map_err(|_| malformed("a chunk does not begin with its length"))?;
        if let Some(check) = &mut self.signatures {
            signature.clone_into(&mut check.signature);
        }
        match length {
            0 => self.verify_chunk().map(|()| Position::Trailers),
            length => Ok(Position::Data(length)),
        }
    }

    fn verify_chunk(&mut self) -> Result<(), S3Error> {
        let Some(check) = &mut self.signatures else { return Ok(()) };
        check.verifier.verify_chunk(&check.sha256.finalize_reset(), &check.signature)
    }
}
