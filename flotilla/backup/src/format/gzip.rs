//! Writes one gzip member (RFC 1952) whose blocks are compressed on other threads. Blocks that do not shrink, such as those of
//! encrypted values, are stored as they are, which is many times faster.
//!
//! Reading uses zlib-rs, for speed. Writing does not: its fast level has only fixed Huffman codes, which do not shrink digits.

use flate2::{Compress, Compression, Crc, FlushCompress};
use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::thread::{self, JoinHandle};
use zlib_rs::{Inflate, InflateFlush, Status};

/// Deflate, without a name or a time.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];

/// An empty deflate block that is marked as the last.
const LAST_BLOCK: [u8; 2] = [3, 0];

const BLOCK_BYTES: usize = 128 << 10;

/// The start of a block that shows whether it shrinks.
const SAMPLE_BYTES: usize = 16 << 10;

/// How many blocks are compressed at once.
const THREADS_MAX: usize = 4;

/// zlib's way to ask for a gzip header and a window of 32 KiB.
const GZIP_WINDOW_BITS: u8 = 16 + 15;

/// See the [module](self).
pub(crate) struct ParallelGzipWriter<W> {
    output: W,
    block: Vec<u8>,
    compressing: VecDeque<JoinHandle<io::Result<Vec<u8>>>>,
    checksum: Crc,
}

impl<W: Write> ParallelGzipWriter<W> {
    pub(crate) fn new(mut output: W) -> io::Result<Self> {
        output.write_all(&HEADER)?;
        Ok(Self { output, block: Vec::new(), compressing: VecDeque::new(), checksum: Crc::new() })
    }

    /// Ends the member, and returns the output.
    pub(crate) fn finish(mut self) -> io::Result<W> {
        self.end_block(0)?;
        let [sum, length] = [self.checksum.sum(), self.checksum.amount()].map(u32::to_le_bytes);
        self.output.write_all(&[&LAST_BLOCK[..], &sum, &length].concat())?;
        Ok(self.output)
    }

    /// Starts to compress the block, and writes all but the latest `pending_max`.
    fn end_block(&mut self, pending_max: usize) -> io::Result<()> {
        let block = std::mem::replace(&mut self.block, Vec::with_capacity(BLOCK_BYTES));
        self.checksum.update(&block);
        self.compressing.push_back(thread::Builder::new().spawn(move || deflate_block(&block))?);
        for thread in self.compressing.drain(..self.compressing.len().saturating_sub(pending_max)) {
            self.output
                .write_all(&thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?)?;
        }
        Ok(())
    }
}

impl<W: Write> Write for ParallelGzipWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.block.len() == BLOCK_BYTES {
            self.end_block(THREADS_MAX - 1)?;
        }
        let taken = bytes.len().min(BLOCK_BYTES - self.block.len());
        self.block.extend_from_slice(&bytes[..taken]);
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.end_block(0)?;
        self.output.flush()
    }
}

/// A part of a deflate stream that ends at a byte boundary, so that another can follow.
fn deflate_block(block: &[u8]) -> io::Result<Vec<u8>> {
    let (sample, rest) = block.split_at(block.len().min(SAMPLE_BYTES));
    let (mut compressor, mut deflated) =
        (Compress::new(Compression::fast(), false), Vec::with_capacity(2 * BLOCK_BYTES));
    let mut compress = |input: &[u8], output: &mut Vec<u8>| {
        let end = compressor.total_in() + input.len() as u64;
        compressor.compress_vec(input, output, FlushCompress::Sync)?;
        let is_whole = compressor.total_in() == end && output.len() < output.capacity();
        if is_whole {
            Ok(())
        } else {
            Err(io::Error::other("a block has grown beyond its buffer in compression"))
        }
    };
    compress(sample, &mut deflated)?;
    if !rest.is_empty() && deflated.len() < sample.len() / 16 * 15 {
        return compress(rest, &mut deflated).map(|()| deflated);
    }
    // RFC 1951, section 3.2.4.
    for stored in rest.chunks(u16::MAX.into()) {
        let length = stored.len() as u16;
        [&[0][..], &length.to_le_bytes(), &(!length).to_le_bytes(), stored]
            .iter()
            .for_each(|part| deflated.extend_from_slice(part));
    }
    Ok(deflated)
}

/// Reads one gzip member, and verifies its checksum at the end.
pub(crate) struct GzipReader<R> {
    input: R,
    /// `None` after the end.
    inflater: Option<Inflate>,
}

impl<R: BufRead> GzipReader<R> {
    /// The inflater takes its fast path only with much room for output.
    pub(crate) fn buffered(input: R) -> BufReader<Self> {
        BufReader::with_capacity(
            BLOCK_BYTES,
            Self { input, inflater: Some(Inflate::new(true, GZIP_WINDOW_BITS)) },
        )
    }
}

impl<R: BufRead> Read for GzipReader<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        while let Some(inflater) = self.inflater.as_mut().filter(|_| !into.is_empty()) {
            let (in_before, out_before) = (inflater.total_in(), inflater.total_out());
            let status = inflater.decompress(self.input.fill_buf()?, into, InflateFlush::NoFlush).map_err(
                |error| {
                    io::Error::new(
                        io::ErrorKind::InvalidData,
                        inflater.error_message().unwrap_or(error.as_str()),
                    )
                },
            )?;
            let (consumed, produced) = (inflater.total_in() - in_before, inflater.total_out() - out_before);
            self.input.consume(consumed as usize);
            if status == Status::StreamEnd {
                self.inflater = None;
            } else if consumed == 0 && produced == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            if produced > 0 {
                return Ok(produced as usize);
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::Rng;

    fn read_member(file: &[u8], piece_bytes: usize) -> io::Result<Vec<u8>> {
        let mut output = Vec::new();
        GzipReader::buffered(BufReader::with_capacity(piece_bytes, file)).read_to_end(&mut output)?;
        Ok(output)
    }

    /// A member that is cut anywhere fails, and one with a changed byte never yields other contents.
    #[test]
    fn damage_is_detected() {
        let (text, mut writer) = (b"some text ".repeat(100), ParallelGzipWriter::new(Vec::new()).unwrap());
        writer.write_all(&text).unwrap();
        let file = writer.finish().unwrap();
        assert_eq!(read_member(&file, 1).unwrap(), text);
        for at in 0..file.len() {
            let mut changed = file.clone();
            changed[at] ^= 1;
            assert!(read_member(&file[..at], 7).is_err(), "{at}");
            assert!(read_member(&changed, 7).ok().is_none_or(|read| read == text), "{at}");
        }
    }

    /// A reader of single members, as earlier releases have, gets back any mix of text and noise, and text shrinks.
    #[test]
    fn blocks_form_one_member() {
        let mut noise = vec![0; 3 * BLOCK_BYTES];
        raftstore::random().fill_bytes(&mut noise);
        let (text, digits) =
            (b"some text ".repeat(BLOCK_BYTES / 4), Vec::from_iter(noise.iter().map(|byte| byte % 64)));
        let mixed = [&text[..], &noise, &digits, &text].concat();
        for input in [&[][..], &noise[..1], &noise, &text, &mixed]
            .into_iter()
            .chain((1..40).map(|it| &digits[..it * 3_331]))
        {
            let mut writer = ParallelGzipWriter::new(Vec::new()).unwrap();
            writer.write_all(input).unwrap();
            let (file, mut output) = (writer.finish().unwrap(), Vec::new());
            assert!(read_member(&file, 64 << 10).unwrap() == input);
            flate2::read::GzDecoder::new(&file[..]).read_to_end(&mut output).unwrap();
            assert!(
                output == input && (input != text || file.len() < text.len() / 10),
                "{} bytes",
                input.len()
            );
        }
    }
}
