//! Writes a bbolt database once, from sorted records. Each bucket is a B+ tree, built from its leaves up.
//!
//! ```text
//!   file            meta page, meta page, empty freelist, the buckets' pages, the page that lists the buckets
//!   page            id u64, kind u16, elements u16, further pages u32, the elements, their keys and values
//!   leaf element    flags u32, distance to its key u32, key length u32, value length u32
//!   branch element  distance to its key u32, key length u32, child's page u64
//! ```
//! bbolt uses the byte order of its machine. This writes little-endian.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

const PAGE_BYTES: usize = 4_096;
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const FREELIST_PAGE: u64 = 2;

/// Marks a leaf element whose value is a bucket's root page and sequence number.
const BUCKET_FLAG: u32 = 1;

pub(super) struct BoltWriter {
    file: File,
    next_page: u64,
    /// The unwritten elements of the open bucket, leaves first. In a branch, the value is the child's page.
    levels: Vec<Vec<BoltElement>>,
    leaf_flags: u32,
    bucket_roots: BTreeMap<&'static str, u64>,
}

struct BoltElement {
    key: Vec<u8>,
    value: Vec<u8>,
}

enum BoltPageKind {
    Branch = 1,
    Leaf = 2,
    Meta = 4,
    Freelist = 16,
}

impl BoltWriter {
    /// `file` is empty.
    pub(super) fn new(file: File) -> Self {
        Self {
            file,
            next_page: FREELIST_PAGE + 1,
            levels: vec![Vec::new()],
            leaf_flags: 0,
            bucket_roots: BTreeMap::new(),
        }
    }

    /// Adds a record to the open bucket.
    pub(super) fn put(&mut self, key: &[u8], value: Vec<u8>) -> io::Result<()> {
        assert!(self.levels[0].last().is_none_or(|last| last.key.as_slice() < key), "a bucket's keys ascend");
        self.push(0, BoltElement { key: key.to_vec(), value })
    }

    /// Names the open bucket, and opens the next.
    pub(super) fn finish_bucket(&mut self, name: &'static str) -> io::Result<()> {
        let root = self.finish_tree()?;
        self.bucket_roots.insert(name, root);
        Ok(())
    }

    /// Returns the file, positioned at its start.
    pub(super) fn finish(mut self) -> io::Result<File> {
        self.leaf_flags = BUCKET_FLAG;
        for (name, root) in std::mem::take(&mut self.bucket_roots) {
            self.put(name.as_bytes(), [root, 0].map(u64::to_le_bytes).concat())?;
        }
        let root = self.finish_tree()?;
        self.write_page(FREELIST_PAGE, BoltPageKind::Freelist, 0, &[])?;
        for transaction in 0..2 {
            let mut meta = [MAGIC, VERSION, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
            meta.extend([root, 0, FREELIST_PAGE, self.next_page, transaction].map(u64::to_le_bytes).concat());
            let checksum = fnv1a(&meta);
            meta.extend(checksum.to_le_bytes());
            self.write_page(transaction, BoltPageKind::Meta, 0, &meta)?;
        }
        Ok(self.file)
    }

    /// Leaves at least two elements on either side of a split: bbolt panics when it rebalances an only child.
    fn push(&mut self, level: usize, element: BoltElement) -> io::Result<()> {
        if level == self.levels.len() {
            self.levels.push(Vec::new());
        }
        let pending = &self.levels[level];
        let bytes: usize = pending.iter().map(|it| ELEMENT_BYTES + it.key.len() + it.value.len()).sum();
        let count = pending.len();
        if count > 2 && HEADER_BYTES + bytes > PAGE_BYTES {
            self.write_child(level, count - 1)?;
        }
        self.levels[level].push(element);
        Ok(())
    }

    /// Returns the root's page.
    fn finish_tree(&mut self) -> io::Result<u64> {
        let mut level = 0;
        while level + 1 < self.levels.len() {
            self.write_child(level, self.levels[level].len())?;
            level += 1;
        }
        let root = self.write_node(level, self.levels[level].len())?;
        self.levels.truncate(1);
        Ok(root)
    }

    fn write_child(&mut self, level: usize, count: usize) -> io::Result<()> {
        let key = self.levels[level][0].key.clone();
        let page = self.write_node(level, count)?;
        self.push(level + 1, BoltElement { key, value: page.to_le_bytes().to_vec() })
    }

    /// Moves the first `count` elements of `level` to a page, and returns its id.
    fn write_node(&mut self, level: usize, count: usize) -> io::Result<u64> {
        let mut body = vec![0_u8; count * ELEMENT_BYTES];
        for (index, BoltElement { key, value }) in self.levels[level].drain(..count).enumerate() {
            let start = index * ELEMENT_BYTES;
            let [distance, key_bytes, value_bytes] =
                [body.len() - start, key.len(), value.len()].map(|bytes| (bytes as u32).to_le_bytes());
            body.extend(key);
            let element = if level == 0 {
                body.extend(value);
                [self.leaf_flags.to_le_bytes(), distance, key_bytes, value_bytes].concat()
            } else {
                [&distance[..], &key_bytes[..], &value[..]].concat()
            };
            body[start..start + ELEMENT_BYTES].copy_from_slice(&element);
        }
        let (id, kind) = (self.next_page, if level == 0 { BoltPageKind::Leaf } else { BoltPageKind::Branch });
        self.next_page = id + self.write_page(id, kind, count, &body)?;
        Ok(id)
    }

    /// Returns how many pages it takes.
    fn write_page(&self, id: u64, kind: BoltPageKind, count: usize, body: &[u8]) -> io::Result<u64> {
        let pages = (HEADER_BYTES + body.len()).div_ceil(PAGE_BYTES);
        let mut bytes: Vec<u8> = Vec::with_capacity(pages * PAGE_BYTES);
        bytes.extend(id.to_le_bytes());
        bytes.extend((kind as u16).to_le_bytes());
        bytes.extend((count as u16).to_le_bytes());
        bytes.extend((pages as u32 - 1).to_le_bytes());
        bytes.extend_from_slice(body);
        bytes.resize(pages * PAGE_BYTES, 0);
        self.file.write_all_at(&bytes, id * PAGE_BYTES as u64)?;
        Ok(pages as u64)
    }
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xCBF2_9CE4_8422_2325_u64, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01B3)
    })
}
