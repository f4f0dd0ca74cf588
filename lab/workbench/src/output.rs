//! The folder that a run leaves behind, and its logs, which stop growing at a limit.

use service_cli::Failure;
use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};

pub(crate) const DIAGRAM: &str = "failure.html";
pub(crate) const HISTORY: &str = "history.jsonl";
pub(crate) const MESSAGES: &str = "messages.jsonl";
pub(crate) const RESULTS: &str = "results.json";

pub(crate) struct OutputFolder(PathBuf);

impl OutputFolder {
    /// Removes the files of an earlier run, and no others, so that none can be mistaken for this run's.
    pub fn prepare(path: PathBuf) -> Result<Self, Failure> {
        let clear = || -> io::Result<()> {
            fs::create_dir_all(&path)?;
            for entry in fs::read_dir(&path)? {
                let entry = entry?;
                if entry.file_name().to_str().is_some_and(is_ours) {
                    fs::remove_file(entry.path())?;
                }
            }
            Ok(())
        };
        clear().map_err(|error| {
            Failure::Usage(format!("cannot use {}: {error}; choose another --output-folder", path.display()))
        })?;
        Ok(Self(path))
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn write(&self, name: &str, text: &str) -> Result<(), Failure> {
        let path = self.0.join(name);
        fs::write(&path, text).map_err(|error| Failure::on_path("write", &path, error))
    }

    pub fn read(&self, name: &str) -> Result<String, Failure> {
        let path = self.0.join(name);
        fs::read_to_string(&path).map_err(|error| Failure::on_path("read", &path, error))
    }

    pub fn create_log(&self, name: &str, bytes_max: usize) -> Result<BoundedLog, Failure> {
        let path = self.0.join(name);
        let file = File::create(&path).map_err(|error| Failure::on_path("create", &path, error))?;
        Ok(BoundedLog { path, file: BufWriter::new(file), bytes_left: Some(bytes_max), error: None })
    }
}

fn is_ours(name: &str) -> bool {
    let node = name.strip_prefix('n').and_then(|name| name.strip_suffix(".log"));
    node.is_some_and(|node| node.parse::<u8>().is_ok())
        || [DIAGRAM, HISTORY, MESSAGES, RESULTS].contains(&name)
}

/// A file that keeps the beginning of what is appended. A failed write ends the log, not the run.
pub(crate) struct BoundedLog {
    path: PathBuf,
    file: BufWriter<File>,
    /// `None` once something was left out.
    bytes_left: Option<usize>,
    error: Option<io::Error>,
}

impl BoundedLog {
    pub fn is_open(&self) -> bool {
        self.bytes_left.is_some() && self.error.is_none()
    }

    pub fn append(&mut self, bytes: &[u8]) {
        self.bytes_left = self.bytes_left.and_then(|left| left.checked_sub(bytes.len()));
        if self.is_open() {
            self.error = self.file.write_all(bytes).err();
        }
    }

    pub fn flush(&mut self) {
        self.error = self.error.take().or_else(|| self.file.flush().err());
    }

    /// Flushes the log, and returns a sentence for the report if it is incomplete.
    pub fn finish(&mut self) -> Option<String> {
        self.flush();
        let path = self.path.display();
        match &self.error {
            Some(error) => Some(format!("{path} is incomplete: {error}.")),
            None => {
                self.bytes_left.is_none().then(|| format!("{path} reached its size limit and ends early."))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log stops at its limit and says so; the next run removes it, and leaves other files alone.
    #[test]
    fn logs_are_bounded_and_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let output = OutputFolder::prepare(folder.path().to_owned()).unwrap();
        let mut log = output.create_log("n7.log", 5).unwrap();
        ["abc", "def", "g"].iter().for_each(|text| log.append(text.as_bytes()));
        assert!(log.finish().unwrap().contains("size limit"));
        assert_eq!(fs::read_to_string(folder.path().join("n7.log")).unwrap(), "abc");
        output.write("notes.log", "mine").unwrap();
        OutputFolder::prepare(folder.path().to_owned()).unwrap();
        assert!(!folder.path().join("n7.log").exists() && folder.path().join("notes.log").exists());
    }
}
