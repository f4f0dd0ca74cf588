//! A node: its process, its disk and its clocks.

use anyhow::{Context, Result};
use std::path::{Path, PathBuf};
use tests::{ClockSkew, DiskFault, Process, Shim, SmallDisks, run_tool};

/// The file that takes the room of a full disk.
const FILLER: &str = "filler";

/// A node of the cluster, or the spare that joins and leaves. Fields are dropped in their order: the process
/// is gone before its disk is.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: u64,
    pub(crate) process: Process,
    /// Its own file system, where the machine allows mounts.
    pub(crate) disk: Option<SmallDisks>,
    /// Its data directory, as this process reaches it.
    pub(crate) data: PathBuf,
    /// Where there is a C compiler.
    pub(crate) shim: Option<Shim>,
    /// Whether a process should be there: if not, its absence is no fault.
    pub(crate) wanted: bool,
}

impl Node {
    /// Starts a process whose clocks are right.
    pub(crate) fn start(&mut self) -> Result<()> {
        self.start_with(ClockSkew::default())
    }

    pub(crate) fn start_with(&mut self, skew: ClockSkew) -> Result<()> {
        self.set_clocks(skew)?;
        self.wanted = true;
        Ok(self.process.start()?)
    }

    /// Does nothing without a shim.
    pub(crate) fn set_clocks(&self, skew: ClockSkew) -> Result<()> {
        Ok(self.shim.iter().try_for_each(|shim| shim.set_clocks(skew))?)
    }

    pub(crate) fn fail_disk(&self, fault: DiskFault) -> Result<()> {
        Ok(self.shim.as_ref().context("disk errors need the shim")?.set_disk(Some(fault))?)
    }

    /// Takes what room there is. Call it again while the disk should stay full: the node gives some back.
    pub(crate) fn fill_disk(&self) -> Result<()> {
        match &self.disk {
            Some(disk) => disk.try_fill(FILLER, 0).context("the disk cannot be filled"),
            None => self.fail_disk(DiskFault::Full),
        }
    }

    pub(crate) fn heal_disk(&self) -> Result<()> {
        self.shim.iter().try_for_each(|shim| shim.set_disk(None))?;
        let filler = self.disk.as_ref().map(|disk| disk.path(FILLER)).filter(|filler| filler.exists());
        filler.map_or(Ok(()), std::fs::remove_file).context("the disk cannot be emptied")
    }

    /// Removes the data, as if the disk had been replaced.
    pub(crate) fn wipe(&self) -> Result<()> {
        if self.data.exists() {
            std::fs::remove_dir_all(&self.data).context("data cannot be removed")?;
        }
        Ok(())
    }

    /// Copies the data to where it outlives the file system.
    pub(crate) fn keep_data(&self, to: &Path) -> Result<()> {
        if self.disk.is_some() && self.data.exists() {
            run_tool(&["cp", "-a", &self.data.to_string_lossy(), &to.to_string_lossy()])?;
        }
        Ok(())
    }
}
