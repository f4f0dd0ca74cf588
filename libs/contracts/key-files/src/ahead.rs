//! A reader with lookahead, for detecting a file's format from its start.

use std::io::{self, ErrorKind, Read};

/// Maximum lookahead.
const BYTES_MAX: usize = 64 << 10;

pub(crate) struct LookaheadReader<R> {
    rest: R,
    seen: Vec<u8>,
    /// Bytes of `seen` already consumed.
    read: usize,
    /// `rest` has ended or failed.
    is_over: bool,
    /// The error of `rest`, held until the reader reaches it.
    failed: Option<io::Error>,
}

impl<R: Read> LookaheadReader<R> {
    pub(crate) fn new(rest: R) -> Self {
        Self { rest, seen: Vec::new(), read: 0, is_over: false, failed: None }
    }

    /// Peeks until `is_enough`, the end of input or the lookahead limit. It may return more, depending on how input arrives,
    /// so callers must not rely on the excess.
    pub(crate) fn peek_until(&mut self, is_enough: impl Fn(&[u8]) -> bool) -> &[u8] {
        let mut more = [0; 8 << 10];
        while !self.is_over && self.peek_buffered().len() < BYTES_MAX && !is_enough(self.peek_buffered()) {
            match self.rest.read(&mut more) {
                Ok(0) => self.is_over = true,
                Ok(read) => self.seen.extend_from_slice(&more[..read]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    self.failed = Some(error);
                    self.is_over = true;
                }
            }
        }
        self.peek_buffered()
    }

    fn peek_buffered(&self) -> &[u8] {
        let coming = &self.seen[self.read..];
        &coming[..coming.len().min(BYTES_MAX)]
    }
}

impl<R: Read> Read for LookaheadReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.read < self.seen.len() {
            let read = (&self.seen[self.read..]).read(buffer)?;
            self.read += read;
            return Ok(read);
        }
        // Free the buffer: an import may last for hours.
        self.seen = Vec::new();
        self.read = 0;
        match self.failed.take() {
            Some(error) => Err(error),
            None if self.is_over => Ok(0),
            None => self.rest.read(buffer),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Peeked bytes are still read, and peeking waits for no more than requested.
    #[test]
    fn peeking_consumes_nothing() {
        struct Pieces(Vec<&'static str>);
        impl Read for Pieces {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                match self.0.is_empty() {
                    true => Err(io::Error::other("pulled out")),
                    false => self.0.remove(0).as_bytes().read(buffer),
                }
            }
        }
        let mut ahead = LookaheadReader::new(Pieces(vec!["ab", "cd", "ef"]));
        assert_eq!(ahead.peek_until(|seen| seen.len() >= 3), b"abcd");
        ahead.read_exact(&mut [0]).unwrap();
        assert_eq!(ahead.peek_until(|_| false), b"bcdef");
        let mut read = Vec::new();
        assert_eq!(ahead.read_to_end(&mut read).unwrap_err().to_string(), "pulled out");
        assert_eq!(read, b"bcdef");
    }
}
