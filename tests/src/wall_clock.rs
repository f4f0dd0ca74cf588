//! The wall clock of one process, which a test sets wrong by the preloaded shim of the fault tests.

use crate::Program;
use std::path::{Path, PathBuf};
use std::process::Command;

const SHIM: &str = include_str!("../faults/src/shim.c");

/// A wall clock that is right until it is [set](Self::set).
#[derive(Debug)]
pub struct WallClock {
    shim: PathBuf,
    control: PathBuf,
}

impl WallClock {
    /// A clock whose files are in `folder`, under `name`.
    ///
    /// # Panics
    /// If the shim cannot be compiled by `cc`.
    pub fn new(folder: &Path, name: &str) -> Self {
        let (source, shim) = (folder.join("shim.c"), folder.join("shim.so"));
        if !shim.exists() {
            std::fs::write(&source, SHIM).expect("a file of the test's own");
            let mut cc = Command::new("cc");
            cc.args(["-shared", "-fPIC", "-o"]).arg(&shim).arg(&source).arg("-ldl");
            assert!(cc.status().expect("a C compiler named cc").success(), "the shim compiles");
        }
        let clock = Self { shim, control: folder.join(format!("{name}.clock")) };
        clock.set(0);
        clock
    }

    /// The binary, using this clock.
    pub fn program(&self) -> Program {
        let variables = [("LD_PRELOAD", &self.shim), ("FAULTS_CLOCK_CONTROL", &self.control)];
        let environment = variables.map(|(name, path)| (name.to_owned(), path.display().to_string())).into();
        Program { environment, ..Program::default() }
    }

    /// Sets the clock so many milliseconds ahead of the true time; the process follows within a tenth of a second.
    ///
    /// # Panics
    /// If its file cannot be written.
    pub fn set(&self, offset_ms: i64) {
        let new = self.control.with_extension("new");
        std::fs::write(&new, format!("{offset_ms} 0 0\n")).expect("a file of the test's own");
        std::fs::rename(&new, &self.control).expect("a file of the test's own");
    }
}
