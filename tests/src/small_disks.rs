//! Small disks that a test can fill: in-memory file systems, mounted where only its nodes see them.

use crate::{Program, binary};
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use tempfile::TempDir;

/// Small disks, mounted until this is dropped.
#[derive(Debug)]
pub struct SmallDisks {
    directory: TempDir,
    /// Keeps the namespace in which they are mounted until its input ends.
    keeper: Child,
}

impl SmallDisks {
    /// Mounts a disk of so many MiB and 4,000 inodes at each of `places`; `None` where that is not allowed.
    pub fn mount(places: &[&str], mebibytes: usize) -> Option<Self> {
        Self::try_mount(places, mebibytes, 4_000).expect("a directory of the test's own")
    }

    /// As [`mount`](Self::mount), with so many inodes.
    ///
    /// # Errors
    /// If the mount points cannot be made.
    pub fn try_mount(places: &[&str], mebibytes: usize, inodes: usize) -> io::Result<Option<Self>> {
        let directory = tempfile::Builder::new().prefix("flotilla-disks-").tempdir()?;
        let mut mounts = String::new();
        for path in places.iter().map(|place| directory.path().join(place)) {
            fs::create_dir_all(&path)?;
            mounts += &format!(
                "mount -t tmpfs -o size={mebibytes}m,nr_inodes={inodes} small '{}' && ",
                path.display()
            );
        }
        let mut keeper = Command::new("unshare");
        keeper.args(["--mount", "sh", "-c", &format!("{mounts}echo mounted && exec cat")]);
        let keeper = keeper.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let Ok(keeper) = keeper else { return Ok(None) };
        let (mut disks, mut line) = (Self { directory, keeper }, String::new());
        BufReader::new(disks.keeper.stdout.as_mut().expect("it is piped")).read_line(&mut line)?;
        Ok((line.trim() == "mounted").then_some(disks))
    }

    /// The [wrapper](Program::wrapper) of a program that sees the disks. It changes the working directory to `/`.
    pub fn wrapper(&self) -> Vec<String> {
        ["nsenter", "--target", &self.keeper.id().to_string(), "--mount", "--"].map(str::to_owned).into()
    }

    /// The folder in which such a program finds the places.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// `flotilla`, with each node's data in a folder of its number on these disks.
    pub fn program(&self) -> Program {
        let path = self.directory.path().with_extension("sh");
        let script = format!(
            "#!/bin/sh\nfor arg; do case $arg in node=*) node=${{arg#node=}};; esac; done\n\
             exec {} '{}' \"$@\" --data '{}'/n\"$node\"/data\n",
            self.wrapper().join(" "),
            binary().display(),
            self.directory.path().display()
        );
        fs::write(&path, script).expect("a file of the test's own");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).expect("a file of the test's own");
        Program::at(path)
    }

    /// A place on the disks as this process reaches it.
    pub fn path(&self, place: &str) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.keeper.id()));
        root.join(self.directory.path().strip_prefix("/").expect("an absolute path")).join(place)
    }

    /// Fills the disk, as another program would.
    pub fn fill(&self, place: &str) -> PathBuf {
        self.fill_except(place, 0)
    }

    /// As [`fill`](Self::fill), but leaves `left_bytes`. A node then has time to notice, and none of its writes fails.
    pub fn fill_except(&self, place: &str, left_bytes: u64) -> PathBuf {
        self.try_fill(place, left_bytes).expect("an inode is left");
        self.path(place)
    }

    /// Appends to the file `place` all but `left_bytes` of the space that is free now. It takes no more, because a node releases
    /// its ballast meanwhile: how much of that the file got would depend on the scheduler.
    ///
    /// # Errors
    /// If a write fails for another reason than a full disk.
    pub fn try_fill(&self, place: &str, left_bytes: u64) -> io::Result<()> {
        let mut file = File::options().create(true).append(true).open(self.path(place))?;
        let disk = rustix::fs::fstatvfs(&file)?;
        let mut zeros = io::repeat(0).take((disk.f_bavail * disk.f_frsize).saturating_sub(left_bytes));
        match io::copy(&mut zeros, &mut file) {
            Err(error) if error.kind() != io::ErrorKind::StorageFull => Err(error),
            _ => Ok(()),
        }
    }

    /// Takes all but `left` of the disk's inodes for empty files in the new folder `place`, as another program would.
    pub fn take_inodes(&self, place: &str, left: usize) -> PathBuf {
        let folder = self.path(place);
        fs::create_dir(&folder).expect("an inode is left");
        let file = |number: usize| folder.join(number.to_string());
        let taken = (0..).take_while(|number| File::create(file(*number)).is_ok()).count();
        for number in 0..left.min(taken) {
            fs::remove_file(file(number)).expect("a file of the test's own");
        }
        folder
    }
}

impl Drop for SmallDisks {
    fn drop(&mut self) {
        drop(self.keeper.stdin.take());
        self.keeper.wait().expect("a child of ours can be waited for");
        fs::remove_file(self.directory.path().with_extension("sh")).ok();
    }
}
