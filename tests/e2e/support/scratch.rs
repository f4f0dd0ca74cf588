//! A temporary folder.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// Dropping it removes the folder.
pub struct ScratchDir(TempDir);

impl ScratchDir {
    pub fn new() -> Self {
        Self(tempfile::tempdir().expect("a temporary directory"))
    }

    pub fn root(&self) -> &Path {
        self.0.path()
    }

    pub fn join(&self, name: &str) -> PathBuf {
        self.root().join(name)
    }

    /// A path in the folder, as an argument for a command.
    pub fn path(&self, name: &str) -> String {
        self.join(name).display().to_string()
    }

    /// Writes a file, and creates the folders above it.
    pub fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::create_dir_all(self.join(name).parent().expect("a folder")).expect("the folder can be written");
        fs::write(self.join(name), content).expect("the folder can be written");
    }

    pub fn create(&self, name: &str) -> File {
        File::create(self.join(name)).expect("the folder can be written")
    }

    /// A missing file is empty.
    pub fn read(&self, name: &str) -> String {
        fs::read_to_string(self.join(name)).unwrap_or_default()
    }

    /// The sorted names in a subfolder; `""` is the folder itself.
    pub fn names_in(&self, folder: &str) -> Vec<String> {
        let entries = fs::read_dir(self.join(folder)).expect("a folder").flatten();
        let mut names = Vec::from_iter(entries.map(|entry| entry.file_name().into_string().expect("UTF-8")));
        names.sort();
        names
    }
}
