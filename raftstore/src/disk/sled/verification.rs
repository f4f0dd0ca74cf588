//! Reads the files of a running node as its next start would.
//!
//! An open table answers from memory, and sled cannot open a folder twice, so such a table is copied. The cells and the mark are
//! compared with what the disk remembers of them, and written again from that.

use super::table::SledTable;
use super::{
    OPENING_BYTES, OPENING_INODES, REMOVED, SledDisk, decode_mark_slots, folder_bytes_excluding,
    io_error_for, open_file,
};
use crate::disk::durable_mark::{SLOT_OFFSETS, encode_slot};
use crate::disk::{Disk, DiskError};
use crate::locks::lock_mutex;
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::Arc;

impl SledDisk {
    /// A copy whose files are unlinked already. Without room for one, the `table` itself: a full node must still be drained.
    pub(super) fn copy_open_table(
        &self,
        name: &str,
        table: Arc<SledTable>,
    ) -> Result<Arc<SledTable>, DiskError> {
        table.check_files()?;
        let needed_bytes = 2 * folder_bytes_excluding(&self.table_dir(name), &[])? + OPENING_BYTES;
        if self.space()?.is_some_and(|space| space.free < needed_bytes)
            || self.inodes()?.is_some_and(|inodes| inodes.free < 2 * OPENING_INODES)
        {
            tracing::warn!(
                table = name,
                "a table is verified partly from memory; make room on this disk, and verify again"
            );
            return Ok(table);
        }
        // By this name, a start removes what a crash leaves.
        let scratch_name = format!("{REMOVED}copy.{name}");
        let _claim = self.registry.claim_table_name(&scratch_name);
        let scratch = self.table_dir(&scratch_name);
        let copy = table.open_copy(&scratch);
        let removed = fs::remove_dir_all(&scratch).map_err(io_error_for("remove", &scratch));
        let copy = copy?;
        removed?;
        Ok(copy)
    }

    /// Returns how many were damaged.
    pub(super) fn repair_cells(&self) -> Result<u64, DiskError> {
        let _alone = lock_mutex(&self.cells);
        let known = lock_mutex(&self.known_cells).0.clone();
        let mut repaired = 0;
        for (name, value) in &known {
            let path = self.root.path.join("cells").join(name);
            if read_unless_damaged(&path)?.as_ref() != Some(value) {
                report_repair(&path, self.replace_cell(name, value))?;
                repaired += 1;
            }
        }
        Ok(repaired)
    }

    /// Returns 1 if it was damaged.
    pub(super) fn repair_mark(&self) -> Result<u64, DiskError> {
        let (path, mut mark) = (self.mark_path(), lock_mutex(&self.mark));
        let Some(known) = mark.known else { return Ok(0) };
        let [first, second] = decode_mark_slots(&read_unless_damaged(&path)?.unwrap_or_default());
        if first.max(second) == Some(known) {
            return Ok(0);
        }
        // The file that is open may have lost its name.
        let written = open_file(&path).and_then(|file| {
            for offset in SLOT_OFFSETS {
                file.write_all_at(&encode_slot(known), offset).map_err(io_error_for("write", &path))?;
            }
            self.root.sync_file(&file, &path)?;
            mark.file = Some(Arc::new(file));
            self.root.sync_folder(&self.root.path)
        });
        report_repair(&path, written).map(|()| 1)
    }
}

fn read_unless_damaged(path: &Path) -> Result<Option<Vec<u8>>, DiskError> {
    match fs::read(path).map_err(io_error_for("read", path)) {
        Err(error) if error.is_damage() => Ok(None),
        read => read.map(Some),
    }
}

fn report_repair(path: &Path, written: Result<(), DiskError>) -> Result<(), DiskError> {
    let file = path.display().to_string();
    tracing::error!(%file, "the node writes a damaged file again; check this disk");
    written.map_err(|error| DiskError::damaged(file, format!("it cannot be written again: {error}")))
}
