//! Bytes written to a block device by all processes, as its driver counts them.
//!
//! The kernel's per-process count differs: it charges the whole page-cache chunk that a write dirties. In a preallocated
//! file that is up to 1 MiB, although syncing a few bytes writes one block.

use anyhow::{Context, Result};
use rustix::fs::{major, minor};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// The unit of the counters, whatever the disk's own is.
const SECTOR_BYTES: u64 = 512;

/// The disk of a directory.
#[derive(Clone, Debug)]
pub(crate) struct DiskCounters {
    /// The counters' file; `None` if there is none, as for an in-memory file system.
    counters: Option<PathBuf>,
}

impl DiskCounters {
    /// Finds the device that holds `dir`.
    ///
    /// # Errors
    /// There is no such directory.
    pub(crate) fn for_directory(dir: &Path) -> Result<Self> {
        let device = std::fs::metadata(dir).with_context(|| dir.display().to_string())?.dev();
        let counters = PathBuf::from(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)));
        Ok(Self { counters: counters.exists().then_some(counters) })
    }

    /// Bytes written so far; `None` if unknown.
    pub(crate) fn written_bytes(&self) -> Result<Option<u64>> {
        let Some(counters) = &self.counters else { return Ok(None) };
        let page = std::fs::read_to_string(counters);
        let page = page.with_context(|| format!("cannot read {}", counters.display()))?;
        parse_written_bytes(&page).map(Some)
    }
}

/// The seventh number is that of the sectors that were written.
fn parse_written_bytes(page: &str) -> Result<u64> {
    let field = page.split_whitespace().nth(6).with_context(|| format!("no counters of a disk: {page}"))?;
    let sectors: u64 = field.parse().with_context(|| format!("a counter is no number: {field}"))?;
    sectors.checked_mul(SECTOR_BYTES).context("a counter beyond all measure")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The counter is found among the others, and damaged ones are errors.
    #[test]
    fn counters() {
        let page = "   12  0  3472  5  40 7  1024  90 0 5 6 0 0 0 0 0 0\n";
        assert_eq!(parse_written_bytes(page).expect("a counter"), 512 << 10);
        for bad in ["", "1 2 3 4 5 6", "1 2 3 4 5 6 x", "1 2 3 4 5 6 18446744073709551615"] {
            assert!(parse_written_bytes(bad).is_err(), "{bad}");
        }
    }

    /// What has no disk has no counters, and a directory that is missing is an error.
    #[test]
    fn directories() {
        let none = DiskCounters::for_directory(Path::new("/proc")).and_then(|disk| disk.written_bytes());
        assert_eq!(none.expect("no disk is no error"), None);
        assert!(DiskCounters::for_directory(Path::new("/nowhere")).is_err());
    }
}
