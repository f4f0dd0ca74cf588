//! Reads lines from pipes and writes them through a buffer.

use super::RECORD_BYTES_MAX;
use super::error::Error;
use memchr::{memchr, memchr_iter};
use std::io::{ErrorKind, Read, Write};

/// How much is read or written at a time.
const PIPE_BYTES: usize = 256 << 10;

/// Calls `each` with every line of `source`, without its terminator, including an unterminated last line.
pub(crate) fn for_each_line(
    mut source: impl Read,
    mut each: impl FnMut(&[u8]) -> Result<(), Error>,
) -> Result<(), Error> {
    let mut buffer = vec![0; PIPE_BYTES];
    let mut kept = 0;
    loop {
        if kept == buffer.len() {
            if kept > RECORD_BYTES_MAX {
                let max = RECORD_BYTES_MAX >> 20;
                return Err(Error::Permanent(format!(
                    "the program wrote a line that is longer than {max} MiB"
                )));
            }
            buffer.resize(2 * kept, 0);
        }
        let read = match source.read(&mut buffer[kept..]) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            read => read?,
        };
        if read == 0 {
            return if kept == 0 { Ok(()) } else { each(&buffer[..kept]) };
        }
        let filled = kept + read;
        let mut begin = 0;
        // The retained bytes contain no line terminator.
        for end in memchr_iter(b'\n', &buffer[kept..filled]) {
            each(&buffer[begin..kept + end])?;
            begin = kept + end + 1;
        }
        buffer.copy_within(begin..filled, 0);
        kept = filled - begin;
    }
}

/// The lines of a block, without their terminators.
pub(crate) fn lines(block: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = block;
    std::iter::from_fn(move || {
        let end = memchr(b'\n', rest)?;
        let (line, after) = rest.split_at(end);
        rest = &after[1..];
        Some(line)
    })
}

/// A buffered line writer.
pub(crate) struct LineWriter<W> {
    out: W,
    buffer: Vec<u8>,
    lines: u64,
    bytes: u64,
}

impl<W: Write> LineWriter<W> {
    pub(crate) fn new(out: W) -> Self {
        Self { out, buffer: Vec::with_capacity(2 * PIPE_BYTES), lines: 0, bytes: 0 }
    }

    /// Writes a line, given in fragments, `count` times with its terminator.
    #[inline]
    pub(crate) fn write_repeated_line(&mut self, line: &[&[u8]], count: u64) -> Result<(), Error> {
        self.lines += count;
        for _ in 0..count {
            line.iter().for_each(|piece| self.buffer.extend_from_slice(piece));
            self.buffer.push(b'\n');
            if self.buffer.len() >= PIPE_BYTES {
                self.flush()?;
            }
        }
        Ok(())
    }

    /// Writes a fragment of a line, which continues until [`end_line`](Self::end_line).
    pub(crate) fn write_fragment(&mut self, piece: &[u8]) -> Result<(), Error> {
        self.buffer.extend_from_slice(piece);
        if self.buffer.len() >= PIPE_BYTES { self.flush() } else { Ok(()) }
    }

    /// Ends a line.
    pub(crate) fn end_line(&mut self) {
        self.lines += 1;
        self.buffer.push(b'\n');
    }

    fn flush(&mut self) -> Result<(), Error> {
        self.out.write_all(&self.buffer)?;
        self.bytes += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Flushes and returns the numbers of lines and bytes written.
    pub(crate) fn finish(mut self) -> Result<(u64, u64), Error> {
        self.flush()?;
        Ok((self.lines, self.bytes))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns one byte per read, the worst case for a pipe.
    struct OneByteReader<'a>(&'a [u8]);

    impl Read for OneByteReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
            let most = buffer.len().min(1);
            self.0.read(&mut buffer[..most])
        }
    }

    /// Lines arrive whole however a pipe fragments them; the last one needs no terminator.
    #[test]
    fn lines_come_whole() {
        for (text, wanted) in [("a\n\nbc", vec!["a", "", "bc"]), ("", vec![]), ("a\n", vec!["a"])] {
            let mut received = Vec::new();
            for_each_line(OneByteReader(text.as_bytes()), |line| {
                received.push(String::from_utf8_lossy(line).into_owned());
                Ok(())
            })
            .unwrap();
            assert_eq!(received, wanted);
        }
        let long = vec![b'x'; 3 * PIPE_BYTES];
        for_each_line(&long[..], |line| {
            assert_eq!(line, long);
            Ok(())
        })
        .unwrap();
    }
}
