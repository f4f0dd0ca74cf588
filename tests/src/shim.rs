//! Controls `shim.c`, the preloaded library that makes a process's clocks wrong and its disk fail.
//!
//! Real wall clocks jump, because an operator or NTP sets them. Monotonic clocks only run a little fast or slow; the standard
//! library's waits, which use the kernel's true clock, are not made for one that jumps.

use crate::{Program, run_tool};
use std::path::{Path, PathBuf};
use std::{fs, io};

const SOURCE: &str = include_str!("shim.c");

/// How wrong a process's clocks are. The default is correct.
#[derive(Clone, Copy, Debug, Default)]
pub struct ClockSkew {
    /// How far the wall clock is ahead.
    pub wall_ms: i64,
    /// How far the monotonic clock is ahead.
    pub monotonic_ms: i64,
    /// How much both have gained since the process started. Set it before the start, or they jump.
    pub drift_thousandths: i32,
}

impl ClockSkew {
    /// Only the wall clock is ahead.
    pub fn wall(wall_ms: i64) -> Self {
        Self { wall_ms, ..Self::default() }
    }

    /// Both clocks are ahead.
    pub fn both(offset_ms: i64) -> Self {
        Self { monotonic_ms: offset_ms, ..Self::wall(offset_ms) }
    }

    /// Both clocks gain, or lose if it is negative.
    pub fn drift(drift_thousandths: i32) -> Self {
        Self { drift_thousandths, ..Self::default() }
    }
}

/// How a process's disk fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskFault {
    /// Writes fail with EIO.
    Write,
    /// Syncs fail with EIO.
    Sync,
    /// Writes fail with ENOSPC.
    Full,
    /// Syncs take longer.
    Slow,
}

/// The clocks and the disk of the processes that run with its [environment](Self::environment).
#[derive(Debug)]
pub struct Shim {
    library: PathBuf,
    clock_control: PathBuf,
    disk_control: PathBuf,
}

impl Shim {
    /// A shim without faults, whose files are in `folder` under `name`. The first in a folder compiles the library.
    ///
    /// # Errors
    /// If there is no C compiler named `cc`, or the folder cannot be written.
    pub fn new(folder: &Path, name: &str) -> io::Result<Self> {
        let (source, library) = (folder.join("shim.c"), folder.join("shim.so"));
        if !library.exists() || !fs::read(&source).is_ok_and(|compiled| compiled == SOURCE.as_bytes()) {
            fs::write(&source, SOURCE)?;
            let (from, to) = (source.to_string_lossy(), library.to_string_lossy());
            run_tool(&["cc", "-shared", "-fPIC", "-o", &to, &from, "-ldl"])?;
        }
        let [clock_control, disk_control] =
            ["clock", "disk"].map(|what| folder.join(format!("{name}.{what}")));
        let shim = Self { library, clock_control, disk_control };
        shim.set_clocks(ClockSkew::default())?;
        shim.set_disk(None)?;
        Ok(shim)
    }

    /// The variables that load the shim into a process.
    pub fn environment(&self) -> Vec<(String, String)> {
        let variables = [
            ("LD_PRELOAD", &self.library),
            ("FAULTS_CLOCK_CONTROL", &self.clock_control),
            ("FAULTS_DISK_CONTROL", &self.disk_control),
        ];
        variables.map(|(name, path)| (name.to_owned(), path.display().to_string())).into()
    }

    /// Sets the clocks; a running process follows within a tenth of a second.
    ///
    /// # Errors
    /// If the control file cannot be written.
    pub fn set_clocks(&self, skew: ClockSkew) -> io::Result<()> {
        replace(
            &self.clock_control,
            &format!("{} {} {}\n", skew.wall_ms, skew.monotonic_ms, skew.drift_thousandths),
        )
    }

    /// Makes the disk fail from now on, or with `None` work again.
    ///
    /// # Errors
    /// If the control file cannot be written or removed.
    pub fn set_disk(&self, fault: Option<DiskFault>) -> io::Result<()> {
        let word = match fault {
            Some(DiskFault::Write) => "write",
            Some(DiskFault::Sync) => "sync",
            Some(DiskFault::Full) => "full",
            Some(DiskFault::Slow) => "slow",
            None if self.disk_control.exists() => return fs::remove_file(&self.disk_control),
            None => return Ok(()),
        };
        replace(&self.disk_control, word)
    }
}

/// Replaces a control file in one step, so that the shim never reads a part of it.
fn replace(path: &Path, text: &str) -> io::Result<()> {
    let new = path.with_extension("new");
    fs::write(&new, text).and_then(|()| fs::rename(&new, path))
}

/// A [`Shim`] for a test that needs only a wall clock, which is right until it is [set](Self::set).
#[derive(Debug)]
pub struct WallClock(Shim);

impl WallClock {
    /// A clock whose files are in `folder`, under `name`.
    ///
    /// # Panics
    /// Where [`Shim::new`] fails.
    pub fn new(folder: &Path, name: &str) -> Self {
        Self(Shim::new(folder, name).expect("the shim compiles"))
    }

    /// The binary, using this clock.
    pub fn program(&self) -> Program {
        Program { environment: self.0.environment(), ..Program::default() }
    }

    /// Sets the clock so many milliseconds ahead of the true time; the process follows within a tenth of a second.
    ///
    /// # Panics
    /// If its file cannot be written.
    pub fn set(&self, offset_ms: i64) {
        self.0.set_clocks(ClockSkew::wall(offset_ms)).expect("a file of the test's own");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::ops::RangeInclusive;
    use std::process::Command;

    /// Prints both clocks twice, 200 ms apart, each between two readings of the kernel's clock.
    const TELLER: &str = r#"
        #define _GNU_SOURCE
        #include <stdio.h>
        #include <sys/syscall.h>
        #include <time.h>
        #include <unistd.h>

        static long long of(struct timespec t) { return t.tv_sec * 1000000000LL + t.tv_nsec; }

        static void tell(clockid_t id) {
            struct timespec before, told, after;
            syscall(SYS_clock_gettime, id, &before);
            clock_gettime(id, &told);
            syscall(SYS_clock_gettime, id, &after);
            printf("%lld %lld %lld\n", of(before), of(told), of(after));
        }

        int main(void) {
            struct timespec pause = {0, 200000000};
            tell(CLOCK_REALTIME), tell(CLOCK_MONOTONIC);
            nanosleep(&pause, NULL);
            tell(CLOCK_REALTIME), tell(CLOCK_MONOTONIC);
            return 0;
        }
    "#;

    /// A clock reading, in nanoseconds, and the true time just before and after it.
    #[derive(Clone, Copy, Debug)]
    struct Told {
        before: i64,
        told: i64,
        after: i64,
    }

    impl Told {
        /// By how much it was off: something within this.
        fn off(self) -> RangeInclusive<i64> {
            self.told - self.after..=self.told - self.before
        }
    }

    /// Two readings each of the wall clock and the monotonic clock.
    #[derive(Debug)]
    struct Teller {
        wall: [Told; 2],
        monotonic: [Told; 2],
    }

    /// The teller, compiled into a folder of its own.
    struct Misled {
        folder: tempfile::TempDir,
        shim: Shim,
    }

    impl Misled {
        fn new() -> Self {
            let folder = tempfile::tempdir().unwrap();
            let path = |name: &str| folder.path().join(name).display().to_string();
            fs::write(path("teller.c"), TELLER).unwrap();
            run_tool(&["cc", "-o", &path("teller"), &path("teller.c")]).unwrap();
            Self { shim: Shim::new(folder.path(), "teller").unwrap(), folder }
        }

        fn run(&self, skew: ClockSkew) -> Teller {
            self.shim.set_clocks(skew).unwrap();
            let output = Command::new(self.folder.path().join("teller"))
                .envs(self.shim.environment())
                .output()
                .unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            let told: Vec<Told> = text
                .lines()
                .map(|line| {
                    let numbers: Vec<i64> = line.split(' ').map(|word| word.parse().unwrap()).collect();
                    Told { before: numbers[0], told: numbers[1], after: numbers[2] }
                })
                .collect();
            Teller { wall: [told[0], told[2]], monotonic: [told[1], told[3]] }
        }
    }

    /// A process reads the true time while its clocks are correct. Setting its wall clock leaves the monotonic clock correct;
    /// setting both shifts both equally.
    #[test]
    fn a_clock_is_set() {
        const SECOND: i64 = 1_000_000_000;
        let misled = Misled::new();
        let is_off = |readings: [Told; 2], seconds: i64| {
            readings.iter().all(|readings| readings.off().contains(&(seconds * SECOND)))
        };
        let right = misled.run(ClockSkew::default());
        assert!(is_off(right.wall, 0) && is_off(right.monotonic, 0), "{right:?}");
        let wall = misled.run(ClockSkew::wall(SECOND * 1_000));
        assert!(is_off(wall.wall, SECOND) && is_off(wall.monotonic, 0), "{wall:?}");
        let both = misled.run(ClockSkew::both(-10_000));
        assert!(is_off(both.wall, -10) && is_off(both.monotonic, -10), "{both:?}");
    }

    /// A process started with drift gains or loses time on both clocks at the configured rate.
    #[test]
    fn both_clocks_drift() {
        /// What the shim rounds off.
        const ROUNDED_NS: i64 = 10_000;
        let misled = Misled::new();
        for thousandths in [500, 10, -10] {
            let teller = misled.run(ClockSkew::drift(thousandths));
            for [first, second] in [teller.wall, teller.monotonic] {
                let gained =
                    second.off().start() - first.off().end()..=second.off().end() - first.off().start();
                let share = |ns: i64| ns / 1_000 * i64::from(thousandths);
                let (one, other) = (share(second.before - first.after), share(second.after - first.before));
                let due = one.min(other) - ROUNDED_NS..=one.max(other) + ROUNDED_NS;
                let overlap = gained.start() <= due.end() && due.start() <= gained.end();
                assert!(overlap, "{gained:?} ns were gained, {due:?} were due: {teller:?}");
            }
        }
    }
}
