//! Writes numbered files in a folder. Each is closed at a fixed size, so that damage is confined to it.

use crate::error::Result;
use crate::store::path::BackupPath;
use crate::store::stream::ChecksumWriter;
use std::io;

/// The size of a file's contents, before compression, at which it is closed.
pub(super) const FILE_BYTES: u64 = 64 << 20;

/// A finished file's name and checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileChecksum {
    pub(crate) name: String,
    pub(crate) sha256: String,
}

/// One kind of file, while it is open.
pub(crate) trait RollingFileFormat: Sized {
    /// That of the file with this number, from 1.
    fn name(number: usize) -> String;

    /// Writes the header.
    fn begin(file: ChecksumWriter) -> io::Result<Self>;

    fn end(self) -> io::Result<ChecksumWriter>;
}

/// See the module.
pub(crate) struct RollingFileWriter<F> {
    folder: BackupPath,
    written: Vec<FileChecksum>,
    /// The open file, and the size at which it began.
    open: Option<(F, u64)>,
    /// The size of all contents so far, before compression.
    pub(crate) bytes: u64,
}

impl<F: RollingFileFormat> RollingFileWriter<F> {
    pub(crate) fn new(folder: &BackupPath) -> Self {
        Self { folder: folder.clone(), written: Vec::new(), open: None, bytes: 0 }
    }

    /// Closes the last file; all are then durable.
    pub(crate) fn finish_files(mut self) -> Result<Vec<FileChecksum>> {
        self.close_file().map_err(|error| self.open_path().io_failure("write", error))?;
        Ok(self.written)
    }

    /// Adds to one file what `write` writes and counts.
    pub(super) fn append(&mut self, write: impl FnOnce(&mut F) -> io::Result<u64>) -> Result<()> {
        self.try_append(write).map_err(|error| self.open_path().io_failure("write", error))
    }

    fn try_append(&mut self, write: impl FnOnce(&mut F) -> io::Result<u64>) -> io::Result<()> {
        let (file, start) = match &mut self.open {
            Some(open) => open,
            None => self.open.insert((F::begin(ChecksumWriter::create(&self.open_path())?)?, self.bytes)),
        };
        self.bytes += write(file)?;
        if self.bytes - *start >= FILE_BYTES { self.close_file() } else { Ok(()) }
    }

    pub(super) fn close_file(&mut self) -> io::Result<()> {
        let Some((file, _)) = self.open.take() else { return Ok(()) };
        self.written.push(FileChecksum { name: self.open_path().file_name(), sha256: file.end()?.finish()? });
        Ok(())
    }

    fn open_path(&self) -> BackupPath {
        self.folder.join(F::name(self.written.len() + 1))
    }
}
