//! Keeps a few entries of one pass over a chain, so that a later step need not decompress all others again.

use super::manifest::{StoredBackup, merge_chain};
use super::merge::{EntryMerger, SortedEntrySource};
use super::parts::BackupPartReader;
use crate::error::{Error, Result};
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};

/// A larger excerpt keeps only its count.
const BYTES_MAX: usize = 32 << 20;

/// See the module.
#[derive(Default)]
pub(crate) struct ChainExcerpt {
    encoded: Vec<u8>,
    has_overflowed: bool,
    pub(crate) entry_count: u64,
}

/// Yields the entries of a [`ChainExcerpt`], and possibly others of its chain.
pub(crate) enum ExcerptReader<'a> {
    Memory(&'a [u8]),
    Chain(EntryMerger<BackupPartReader>),
}

impl ChainExcerpt {
    pub(crate) fn add_entry(&mut self, entry: &BackupEntryOrTombstone<KeyOrSequenceValue>) {
        self.entry_count += 1;
        if !self.has_overflowed
            && (entry.write_entry(&mut self.encoded).is_err() || self.encoded.len() > BYTES_MAX)
        {
            (self.encoded, self.has_overflowed) = (Vec::new(), true);
        }
    }

    /// `None` if the entries were too many to keep.
    pub(crate) fn read_from_memory(&self) -> Option<ExcerptReader<'_>> {
        (!self.has_overflowed).then_some(ExcerptReader::Memory(&self.encoded))
    }

    /// Reads all of `chain` if the entries were too many to keep.
    pub(crate) fn read_entries(&self, chain: &[StoredBackup]) -> Result<ExcerptReader<'_>> {
        self.read_from_memory().map_or_else(|| merge_chain(chain).map(ExcerptReader::Chain), Ok)
    }
}

impl SortedEntrySource for ExcerptReader<'_> {
    type Held = KeyOrSequenceValue;

    fn next(&mut self) -> Result<Option<BackupEntryOrTombstone<KeyOrSequenceValue>>> {
        match self {
            Self::Memory(encoded) => BackupEntryOrTombstone::read_entry(encoded).map_err(Error::Failed),
            Self::Chain(entries) => entries.next(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use key_files::backup_entry::{BackupKeyExpiry, EntrySortKey};

    /// An excerpt returns all its entries or leaves them all to the chain, and never returns a part.
    #[test]
    fn an_overflow_falls_back_to_the_chain() {
        let key =
            KeyOrSequenceValue::Key { value: vec![7; 1 << 20], version: 1, stay: BackupKeyExpiry::Forever };
        let entry = BackupEntryOrTombstone { place: EntrySortKey::default(), held: Some(key) };
        let mut excerpt = ChainExcerpt::default();
        excerpt.add_entry(&entry);
        let mut reader = excerpt.read_entries(&[]).unwrap();
        assert!(reader.next().unwrap().as_ref() == Some(&entry) && reader.next().unwrap().is_none());
        drop(reader);
        (0..40).for_each(|_| excerpt.add_entry(&entry));
        assert!(matches!(excerpt.read_entries(&[]), Ok(ExcerptReader::Chain(_))));
        assert_eq!((excerpt.entry_count, excerpt.encoded.capacity()), (41, 0));
    }
}
