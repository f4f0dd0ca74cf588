//! The format of an input file: its compression and its encoding, both known from its first bytes and not from its name.

use super::error::Error;
use super::source::InputOpener;
use flate2::read::MultiGzDecoder;
use service_work::{FileVersion, TextEncoding};
use std::io::{self, ErrorKind, Read};
use std::path::Path;

/// The magic bytes of gzip.
const GZIP: &[u8] = b"\x1f\x8b\x08";

/// The magic bytes of unsupported compression formats.
const UNSUPPORTED_FORMATS: [(&[u8], &str); 4] =
    [(b"\x28\xb5\x2f\xfd", "zstd"), (b"\xfd7zXZ\0", "xz"), (b"BZh", "bzip2"), (b"PK\x03\x04", "zip")];

/// How much is decoded at a time.
const CHUNK_BYTES: u64 = 64 << 10;

/// The compression and text encoding of a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct InputFileFormat {
    pub(crate) is_gzip: bool,
    /// The encoding of the text after decompression.
    pub(crate) encoding: TextEncoding,
}

impl InputFileFormat {
    /// # Errors
    /// [`Error::Permanent`] for a compression other than gzip.
    pub(crate) fn detect(
        opener: &InputOpener,
        path: &Path,
        version: Option<&FileVersion>,
    ) -> Result<Self, Error> {
        let open = || opener.open(path, version, 0);
        let mut head = read_head(open()?).map_err(Error::with_path(path))?;
        if let Some((_, by)) = UNSUPPORTED_FORMATS.iter().find(|(magic, _)| head.starts_with(magic)) {
            let path = path.display();
            return Err(Error::Permanent(format!(
                "{path} is compressed by {by}, but only gzip is supported"
            )));
        }
        let is_gzip = head.starts_with(GZIP);
        if is_gzip {
            head = read_head(MultiGzDecoder::new(open()?)).map_err(Error::from_decode_error(path))?;
        }
        Ok(Self { is_gzip, encoding: TextEncoding::detect(&head) })
    }

    /// Whether a task can start to read in the middle of the file.
    pub(crate) fn is_splittable(self) -> bool {
        self == Self::default()
    }

    /// Decompresses and decodes a file from its start.
    pub(crate) fn decoding_reader(self, file: impl Read + 'static) -> Box<dyn Read> {
        let source: Box<dyn Read> =
            if self.is_gzip { Box::new(MultiGzDecoder::new(file)) } else { Box::new(file) };
        match self.encoding {
            TextEncoding::Bytes => source,
            encoding => Box::new(Utf8TranscodingReader {
                source,
                encoding,
                pending: Vec::new(),
                offset: 0,
                text: io::Cursor::default(),
            }),
        }
    }
}

fn read_head(source: impl Read) -> io::Result<Vec<u8>> {
    let mut head = Vec::new();
    source.take(TextEncoding::HEAD_BYTES as u64).read_to_end(&mut head)?;
    Ok(head)
}

/// Reads UTF-16 or UTF-32 as UTF-8.
struct Utf8TranscodingReader {
    source: Box<dyn Read>,
    encoding: TextEncoding,
    /// The first bytes of an incomplete character, and its offset in the source.
    pending: Vec<u8>,
    offset: usize,
    text: io::Cursor<Vec<u8>>,
}

impl Read for Utf8TranscodingReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.text.read(buffer)?;
        if count > 0 || buffer.is_empty() {
            return Ok(count);
        }
        let invalid = |offset: usize| {
            let why = format!("invalid {} at byte {}", self.encoding, self.offset + offset);
            io::Error::new(ErrorKind::InvalidData, why)
        };
        self.source.by_ref().take(CHUNK_BYTES).read_to_end(&mut self.pending)?;
        let mut text = Vec::new();
        let taken =
            self.encoding.decode_into(&self.pending, &mut text).map_err(|error| invalid(error.offset))?;
        // A chunk holds a whole character unless the source has ended.
        if taken == 0 && !self.pending.is_empty() {
            return Err(invalid(0));
        }
        self.pending.drain(..taken);
        (self.offset, self.text) = (self.offset + taken, io::Cursor::new(text));
        self.text.read(buffer)
    }
}
