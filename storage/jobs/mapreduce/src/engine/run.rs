//! The file format of sorted runs, which hold map output for the reducers and data spilled from memory.
//!
//! ```text
//! "flotrun1"  then, partition by partition, its lines in order, each as
//!             its count (LEB128), its length (LEB128), its bytes without the end of the line
//! index       for each partition: where it begins, where it ends (u64 each), the CRC-32 of that (u32)
//! end         number of partitions (u32), CRC-32 of the index (u32), "flotrun1"
//! ```
//! Fixed-length numbers are little-endian. Each partition can be read on its own, also from another machine.

use super::{RECORD_BYTES_MAX, bytes};
use ::bytes::Buf;
use common::varint;
use crc32fast::Hasher;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::Path;

const MAGIC: &[u8; 8] = b"flotrun1";

/// The size of a partition's index entry.
const ENTRY_BYTES: usize = 20;

/// The size of the footer.
const END_BYTES: usize = 16;

/// The size of the write buffer.
const WRITE_BYTES: usize = 1 << 20;

/// More partitions than any job has.
const PARTITIONS_MAX: u32 = 1 << 16;

/// A partition's byte range and checksum in its file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartitionExtent {
    pub(crate) begin: u64,
    pub(crate) end: u64,
    pub(crate) crc: u32,
}

/// Writes a run: lines in order, partition by partition.
pub(crate) struct RunWriter {
    file: File,
    buffer: Vec<u8>,
    /// How much of the buffer the partition's checksum covers.
    summed: usize,
    crc: Hasher,
    written: u64,
    extents: Vec<PartitionExtent>,
    begin: u64,
}

impl RunWriter {
    pub(crate) fn create(path: &Path) -> io::Result<Self> {
        let buffer = Vec::with_capacity(WRITE_BYTES + (64 << 10));
        let mut run = Self {
            file: File::create(path)?,
            buffer,
            summed: MAGIC.len(),
            crc: Hasher::new(),
            written: 0,
            extents: Vec::new(),
            begin: MAGIC.len() as u64,
        };
        run.buffer.extend_from_slice(MAGIC);
        Ok(run)
    }

    /// Adds a line that occurs `count` times.
    #[inline]
    pub(crate) fn add_counted_line(&mut self, line: &[u8], count: u64) -> io::Result<()> {
        varint::write(&mut self.buffer, count);
        varint::write(&mut self.buffer, line.len() as u64);
        self.buffer.extend_from_slice(line);
        if self.buffer.len() >= WRITE_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> io::Result<()> {
        self.crc.update(&self.buffer[self.summed..]);
        self.file.write_all(&self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        self.summed = 0;
        Ok(())
    }

    /// Ends a partition; the next line belongs to the next one.
    pub(crate) fn end_partition(&mut self) {
        self.crc.update(&self.buffer[self.summed..]);
        self.summed = self.buffer.len();
        let (begin, end) = (self.begin, self.written + self.buffer.len() as u64);
        self.extents.push(PartitionExtent { begin, end, crc: std::mem::take(&mut self.crc).finalize() });
        self.begin = end;
    }

    /// Writes the index and returns the extents of all partitions.
    pub(crate) fn finish(mut self) -> io::Result<Vec<PartitionExtent>> {
        let mut index = Vec::with_capacity(self.extents.len() * ENTRY_BYTES + END_BYTES);
        for PartitionExtent { begin, end, crc } in &self.extents {
            index.extend_from_slice(&begin.to_le_bytes());
            index.extend_from_slice(&end.to_le_bytes());
            index.extend_from_slice(&crc.to_le_bytes());
        }
        let crc = crc32fast::hash(&index);
        index.extend_from_slice(&(self.extents.len() as u32).to_le_bytes());
        index.extend_from_slice(&crc.to_le_bytes());
        index.extend_from_slice(MAGIC);
        self.flush()?;
        self.file.write_all(&index)?;
        Ok(self.extents)
    }
}

fn corruption_error(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("sorted lines are damaged: {why}"))
}

/// Reads the extents of all partitions of a run.
pub(crate) fn read_index(file: &mut File) -> io::Result<Vec<PartitionExtent>> {
    let length = file.metadata()?.len();
    let mut end = [0; END_BYTES];
    let at = length.checked_sub(END_BYTES as u64).ok_or_else(|| corruption_error("no end"))?;
    file.seek(SeekFrom::Start(at))?;
    file.read_exact(&mut end)?;
    let number = |at: usize| u32::from_le_bytes([end[at], end[at + 1], end[at + 2], end[at + 3]]);
    let (partitions, crc) = (number(0), number(4));
    if &end[8..] != MAGIC || partitions > PARTITIONS_MAX {
        return Err(corruption_error("no end"));
    }
    let mut entries = vec![0; partitions as usize * ENTRY_BYTES];
    let at = at.checked_sub(entries.len() as u64).ok_or_else(|| corruption_error("no index"))?;
    file.seek(SeekFrom::Start(at))?;
    file.read_exact(&mut entries)?;
    if crc32fast::hash(&entries) != crc {
        return Err(corruption_error("index checksum mismatch"));
    }
    let (entries, _) = entries.as_chunks::<ENTRY_BYTES>();
    Ok(entries.iter().map(PartitionExtent::decode_index_entry).collect())
}

impl PartitionExtent {
    fn decode_index_entry(entry: &[u8; ENTRY_BYTES]) -> Self {
        let mut entry = entry.as_slice();
        Self { begin: entry.get_u64_le(), end: entry.get_u64_le(), crc: entry.get_u32_le() }
    }

    pub(crate) fn extent_bytes(&self) -> u64 {
        self.end.saturating_sub(self.begin)
    }
}

/// The maximum size of the two varints before each line.
const HEAD_BYTES_MAX: usize = 20;

/// Reads a partition of a run line by line. The checksum is verified at the end, so results are valid only once the whole
/// partition has been read.
pub(crate) struct RunReader {
    file: File,
    /// How much of the partition is still to be read from the file.
    remaining_bytes: u64,
    buffer: Vec<u8>,
    buffer_bytes: usize,
    /// The buffer offset of the next line's header.
    at: usize,
    line: Range<usize>,
    sort_prefix: u64,
    count: u64,
    crc: Hasher,
    expected_crc: u32,
}

impl RunReader {
    /// Opens the partition at `extent` and moves to its first line. Reads about `buffer_bytes` at a time.
    pub(crate) fn new(mut file: File, extent: PartitionExtent, buffer_bytes: usize) -> io::Result<Self> {
        file.seek(SeekFrom::Start(extent.begin))?;
        let mut run = Self {
            file,
            remaining_bytes: extent.extent_bytes(),
            buffer: Vec::new(),
            buffer_bytes: buffer_bytes.max(HEAD_BYTES_MAX),
            at: 0,
            line: 0..0,
            sort_prefix: 0,
            count: 0,
            crc: Hasher::new(),
            expected_crc: extent.crc,
        };
        run.advance()?;
        Ok(run)
    }

    /// The current line.
    #[inline]
    pub(crate) fn current_line(&self) -> &[u8] {
        &self.buffer[self.line.clone()]
    }

    /// The line's [sort prefix](bytes::sort_prefix).
    #[inline]
    pub(crate) fn sort_prefix(&self) -> u64 {
        self.sort_prefix
    }

    /// How often the line occurs; 0 after the last one.
    #[inline]
    pub(crate) fn line_occurrences(&self) -> u64 {
        self.count
    }

    /// How many bytes are still to be read from the file.
    pub(crate) fn remaining_bytes(&self) -> u64 {
        self.remaining_bytes
    }

    /// Moves to the next line.
    #[inline]
    pub(crate) fn advance(&mut self) -> io::Result<()> {
        if self.buffer.len() - self.at < HEAD_BYTES_MAX && self.remaining_bytes > 0 {
            self.fill_buffer(HEAD_BYTES_MAX)?;
        }
        if self.at == self.buffer.len() {
            return self.verify_checksum();
        }
        self.count = self.read_varint()?;
        let length = self.read_varint()?;
        if length > RECORD_BYTES_MAX as u64 || self.count == 0 {
            return Err(corruption_error("invalid line header"));
        }
        let length = length as usize;
        if self.buffer.len() - self.at < length {
            self.fill_buffer(length)?;
            if self.buffer.len() < length {
                return Err(corruption_error("a line ends early"));
            }
        }
        self.line = self.at..self.at + length;
        self.at += length;
        self.sort_prefix = bytes::sort_prefix(self.current_line());
        Ok(())
    }

    #[cold]
    fn verify_checksum(&mut self) -> io::Result<()> {
        (self.count, self.line) = (0, 0..0);
        if std::mem::take(&mut self.crc).finalize() != self.expected_crc {
            return Err(corruption_error("checksum mismatch"));
        }
        // A repeated call must succeed too.
        self.expected_crc = Hasher::new().finalize();
        Ok(())
    }

    #[inline]
    fn read_varint(&mut self) -> io::Result<u64> {
        let mut rest = self.buffer.get(self.at..).unwrap_or_default();
        let number =
            varint::read(&mut rest).ok_or_else(|| corruption_error("a number ends early or is too long"))?;
        self.at = self.buffer.len() - rest.len();
        Ok(number)
    }

    /// Refills the buffer so that `wanted` bytes follow `at`, if the partition has that many.
    #[cold]
    fn fill_buffer(&mut self, wanted: usize) -> io::Result<()> {
        self.buffer.drain(..self.at);
        self.at = 0;
        let kept = self.buffer.len();
        let more =
            self.remaining_bytes.min(wanted.max(self.buffer_bytes).saturating_sub(kept) as u64) as usize;
        self.buffer.resize(kept + more, 0);
        self.file.read_exact(&mut self.buffer[kept..])?;
        self.crc.update(&self.buffer[kept..]);
        self.remaining_bytes -= more as u64;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(path: &Path) -> Vec<PartitionExtent> {
        let mut run = RunWriter::create(path).unwrap();
        run.add_counted_line(b"a", 1).unwrap();
        run.add_counted_line(&[b'b'; 300], 200).unwrap();
        run.end_partition();
        run.end_partition();
        run.add_counted_line(b"", 3).unwrap();
        run.end_partition();
        run.finish().unwrap()
    }

    /// The format is stable: other builds must read these bytes.
    #[test]
    fn golden_bytes() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("run");
        let mut run = RunWriter::create(&path).unwrap();
        run.add_counted_line(b"the\t1", 130).unwrap();
        run.end_partition();
        run.finish().unwrap();
        let golden = [
            &b"flotrun1\x82\x01\x05the\t1"[..],
            &[8, 0, 0, 0, 0, 0, 0, 0, 16, 0, 0, 0, 0, 0, 0, 0],
            &[146, 236, 70, 190],
            &[1, 0, 0, 0, 32, 214, 93, 163],
            b"flotrun1",
        ];
        assert_eq!(std::fs::read(&path).unwrap(), golden.concat());
    }

    /// A partition reads back line by line with any buffer size; an empty one has no lines.
    #[test]
    fn partitions_come_back() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("run");
        let extents = write(&path);
        assert_eq!(read_index(&mut File::open(&path).unwrap()).unwrap(), extents);
        for buffer_bytes in [1, 21, 4096] {
            let lines = |extent: PartitionExtent| {
                let mut run = RunReader::new(File::open(&path).unwrap(), extent, buffer_bytes).unwrap();
                let mut lines = Vec::new();
                while run.line_occurrences() > 0 {
                    lines.push((run.current_line().to_vec(), run.line_occurrences()));
                    run.advance().unwrap();
                }
                run.advance().unwrap();
                assert_eq!(run.line_occurrences(), 0);
                lines
            };
            assert_eq!(lines(extents[0]), [(b"a".to_vec(), 1), (vec![b'b'; 300], 200)]);
            assert_eq!(lines(extents[1]), []);
            assert_eq!(lines(extents[2]), [(Vec::new(), 3)]);
        }
    }

    /// A corrupt byte is detected at any position.
    #[test]
    fn damage_is_noticed() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("run");
        write(&path);
        let whole = std::fs::read(&path).unwrap();
        let read = || -> io::Result<()> {
            let mut file = File::open(&path)?;
            for extent in read_index(&mut file)? {
                let mut run = RunReader::new(File::open(&path)?, extent, 64)?;
                while run.line_occurrences() > 0 {
                    run.advance()?;
                }
            }
            Ok(())
        };
        read().unwrap();
        for place in MAGIC.len()..whole.len() {
            let mut changed = whole.clone();
            changed[place] ^= 0x10;
            std::fs::write(&path, &changed).unwrap();
            read().expect_err("a changed byte");
        }
        std::fs::write(&path, &whole[..whole.len() - 1]).unwrap();
        read().expect_err("a missing byte");
    }
}
