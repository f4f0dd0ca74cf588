//! Writes a new generation of a restore point: the same contents on another base.
//!
//! If the base is an ancestor, only the links between the two are read. Otherwise both chains are compared. The inputs are locked
//! and verified first, and the output is read back before it appears. Nothing is removed here.

use super::catalog::PointCatalog;
use super::compaction_plan::PointRewrite;
use crate::error::Result;
use crate::format::draft::PartialBackupGuard;
use crate::format::manifest::{BackupFileContents, BackupManifest, StoredBackup, merge_chain};
use crate::format::merge::{PeekableEntries, SortedEntrySource};
use crate::format::packs::{PackReader, PackWriter};
use crate::format::parts::{BackupPartReader, BackupPartWriter, FileChecksum, corruption_error, file_names};
use crate::format::stored_files::{StoredFiles, read_inventory};
use crate::observer::Observer;
use crate::store::path::BackupPath;
use crate::store::point_name::{PointKey, PointName};
use key_files::backup_entry::{BackupEntryOrTombstone, KeyOrSequenceValue};
use sha2::{Digest, Sha256};
use std::collections::HashSet;
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;

/// What a new generation is made from.
struct RewriteInput<'a> {
    /// The point and its ancestors.
    chain: &'a [StoredBackup],
    /// The links of `chain` that the generation replaces.
    merged: &'a [StoredBackup],
    base: Option<&'a StoredBackup>,
    /// The chain of `base`, unless that is an ancestor.
    compared: &'a [StoredBackup],
}

/// Executes `rewrite` and refreshes the catalog. It does nothing if one of its points is gone, or turns out to be broken.
pub(super) async fn rewrite_point(
    catalog: &mut PointCatalog,
    rewrite: PointRewrite,
    observer: &dyn Observer,
) -> Result<()> {
    let Some((name, chain)) = lock_intact_chain(catalog, rewrite.point, observer).await? else {
        return Ok(());
    };
    let ancestor = rewrite.base.and_then(|key| {
        chain.iter().position(|link| link.folder.point_name().is_some_and(|name| name.key == key))
    });
    let mut compared = Vec::new();
    if let (Some(key), None) = (rewrite.base, ancestor) {
        let Some((_, base_chain)) = lock_intact_chain(catalog, key, observer).await? else { return Ok(()) };
        compared = base_chain;
    }
    let (merged, rest) = chain.split_at(ancestor.unwrap_or(chain.len()));
    for link in merged.iter().chain(&compared).filter_map(|link| link.folder.point_name()) {
        if !catalog.verify_generation(link, observer).await? {
            return Ok(());
        }
    }
    let input =
        RewriteInput { chain: &chain, merged, base: rest.first().or(compared.first()), compared: &compared };
    input.write_generation(catalog.path_of(name.next_generation()), observer).await?;
    catalog.refresh()
}

/// The point's name and its locked chain; `None` if it is gone or broken.
async fn lock_intact_chain(
    catalog: &mut PointCatalog,
    key: PointKey,
    observer: &dyn Observer,
) -> Result<Option<(PointName, Vec<StoredBackup>)>> {
    let Some(name) = catalog.find_point(key).filter(|it| it.is_intact()).map(|it| it.name) else {
        return Ok(None);
    };
    match StoredBackup::open_chain(catalog.path_of(name)) {
        Ok(chain) => Ok(Some((name, chain))),
        Err(error) if catalog.verify_chain(key, observer).await? => Err(error),
        Err(_) => Ok(None),
    }
}

impl RewriteInput<'_> {
    async fn write_generation(&self, path: BackupPath, observer: &dyn Observer) -> Result<()> {
        let draft = PartialBackupGuard::new(path)?;
        let parts = self.write_entries(draft.folder()).await?;
        let packs = self.write_chunks(draft.folder(), observer).await?;
        let old = &self.chain[0].manifest;
        let manifest = BackupManifest {
            since: self.base.map(StoredBackup::sibling_reference),
            parts: file_names(&parts),
            files: old.file_bytes().map(|bytes| BackupFileContents { bytes, packs: file_names(&packs) }),
            encryption: None,
            ..old.clone()
        };
        draft.commit_backup(&manifest, [parts, packs].concat())
    }

    async fn write_entries(&self, folder: &BackupPath) -> Result<Vec<FileChecksum>> {
        let spaces = space_ids(self.chain);
        let compared_spaces = space_ids(self.compared);
        let mut entries = merge_chain(self.merged)?;
        let mut compared = PeekableEntries::new(merge_chain(self.compared)?)?;
        let has_unread_base = self.merged.len() < self.chain.len();
        let mut output = VerifiedPartWriter { parts: BackupPartWriter::new(folder), digest: Sha256::new() };
        loop {
            consume_budget().await;
            let entry = entries.next()?;
            while let Some((place, _)) =
                compared.next_if(|next| entry.as_ref().is_none_or(|it| *next < it.place))?
            {
                output.append_entry(&BackupEntryOrTombstone { place, held: None })?;
                consume_budget().await;
            }
            let Some(BackupEntryOrTombstone { place, held }) = entry else { break };
            let held = held.filter(|_| spaces.contains(&place.space));
            let is_in_base = compared.seek_and_take(&place)? == held
                && (held.is_none() || compared_spaces.contains(&place.space));
            if has_unread_base || !is_in_base {
                output.append_entry(&BackupEntryOrTombstone { place, held })?;
            }
        }
        output.finish_and_verify(folder).await
    }

    /// Copies those chunks of the merged links that the point still owns.
    async fn write_chunks(&self, folder: &BackupPath, observer: &dyn Observer) -> Result<Vec<FileChecksum>> {
        let has_packs = self.merged.iter().any(|link| link.manifest.pack_names().next().is_some());
        if !has_packs || !self.chain[0].manifest.needs_packs() {
            return Ok(Vec::new());
        }
        // A chunk arrives together with a change of its owner, unless the base had lost it.
        let is_base_whole = self.base.is_none_or(|base| base.manifest.damage.is_none());
        let inventory =
            read_inventory(if is_base_whole { self.merged } else { self.chain }, observer).await?;
        let mut blobs = inventory.recorded;
        blobs.extend(inventory.blobs);
        if is_base_whole && !self.compared.is_empty() {
            let in_base = read_inventory(self.compared, observer).await?.blobs;
            blobs.retain(|blob, _| !in_base.contains_key(blob));
        }
        let files = StoredFiles::new(blobs, self.merged);
        let (mut chunks, mut packs, mut headers) = (files.chunks(), PackWriter::new(folder), Sha256::new());
        while let batch @ [_, ..] = &chunks.next_batch()?[..] {
            for (header, data) in batch {
                packs.append_chunk(header.blob, header.number, data)?;
                header.add_to_digest(&mut headers);
            }
            yield_now().await;
        }
        let packs = packs.finish_files()?;
        check_read_back(folder, headers, digest_packs(folder, &packs).await?)?;
        Ok(packs)
    }
}

/// Writes entries, and reads them back.
struct VerifiedPartWriter {
    parts: BackupPartWriter,
    digest: Sha256,
}

impl VerifiedPartWriter {
    fn append_entry(&mut self, entry: &BackupEntryOrTombstone<KeyOrSequenceValue>) -> Result<()> {
        self.digest.update(proto::encode(entry));
        self.parts.append_entry(entry)
    }

    async fn finish_and_verify(self, folder: &BackupPath) -> Result<Vec<FileChecksum>> {
        let parts = self.parts.finish_files()?;
        let mut entries = BackupPartReader::new(folder, &file_names(&parts));
        let mut digest = Sha256::new();
        while let Some(entry) = entries.next()? {
            digest.update(proto::encode(&entry));
            consume_budget().await;
        }
        check_read_back(folder, self.digest, digest)?;
        Ok(parts)
    }
}

/// The digest of the packs' headers, against which their chunks are verified.
async fn digest_packs(folder: &BackupPath, packs: &[FileChecksum]) -> Result<Sha256> {
    let mut digest = Sha256::new();
    for pack in packs {
        let mut pack = PackReader::open(folder.join(&pack.name))?;
        while let Some(header) = pack.next_header()? {
            pack.read_data(&header)?;
            header.add_to_digest(&mut digest);
            yield_now().await;
        }
    }
    Ok(digest)
}

fn check_read_back(folder: &BackupPath, written: Sha256, read: Sha256) -> Result<()> {
    match written.finalize() == read.finalize() {
        true => Ok(()),
        false => Err(corruption_error(folder, "it is not what was written")),
    }
}

fn space_ids(chain: &[StoredBackup]) -> HashSet<u32> {
    chain.iter().take(1).flat_map(|point| &point.manifest.spaces).map(|space| space.id).collect()
}
