//! Small disks that a test can fill: in-memory file systems, mounted where only its nodes see them.

use crate::{Program, binary};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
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
        let directory = tempfile::Builder::new().prefix("flotilla-disks-").tempdir().expect("a directory");
        let mounts = places.iter().map(|place| {
            let path = directory.path().join(place);
            fs::create_dir_all(&path).expect("a directory of the test's own");
            format!("mount -t tmpfs -o size={mebibytes}m,nr_inodes=4000 small '{}' && ", path.display())
        });
        let script = format!("{}echo mounted && exec cat", mounts.collect::<String>());
        let mut keeper = Command::new("unshare")
            .args(["--mount", "sh", "-c", &script])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .ok()?;
        let mut line = String::new();
        BufReader::new(keeper.stdout.as_mut()?).read_line(&mut line).ok()?;
        if line.trim() == "mounted" {
            return Some(Self { directory, keeper });
        }
        keeper.wait().expect("a child of ours can be waited for");
        None
    }

    /// `flotilla`, with each node's data in a folder of its number on these disks.
    pub fn program(&self) -> Program {
        let path = self.directory.path().with_extension("sh");
        let script = format!(
            "#!/bin/sh\nfor arg; do case $arg in node=*) node=${{arg#node=}};; esac; done\n\
             exec nsenter --target {} --mount -- '{}' \"$@\" --data '{}'/n\"$node\"/data\n",
            self.keeper.id(),
            binary().display(),
            self.directory.path().display()
        );
        fs::write(&path, script).expect("a file of the test's own");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o700)).expect("a file of the test's own");
        Program { path: Some(path), ..Program::default() }
    }

    /// A place on the disks as this process reaches it.
    pub fn path(&self, place: &str) -> PathBuf {
        let root = PathBuf::from(format!("/proc/{}/root", self.keeper.id()));
        root.join(self.directory.path().strip_prefix("/").expect("an absolute path")).join(place)
    }

    /// Fills the disk, as another program would.
    pub fn fill(&self, place: &str) -> PathBuf {
        let path = self.path(place);
        let mut file = File::create(&path).expect("an inode is left");
        let zeros = vec![0; 64 << 10];
        for bytes in [zeros.len(), 4 << 10] {
            while file.write_all(&zeros[..bytes]).is_ok() {}
        }
        path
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
