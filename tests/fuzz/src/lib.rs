//! Makes a check of arbitrary bytes a program: a fuzzer with the feature `libfuzzer`, and otherwise one that replays inputs.

use std::io::{self, Write};

/// Defines the `main` of a fuzz target, given a function that panics if its input shows a fault.
#[macro_export]
macro_rules! target {
    ($check:expr) => {
        const CHECK: fn(&[u8]) = $check;

        #[cfg(feature = "libfuzzer")]
        libfuzzer_sys::fuzz_target!(|input: &[u8]| CHECK(input));

        #[cfg(not(feature = "libfuzzer"))]
        fn main() -> std::io::Result<()> {
            $crate::replay(CHECK)
        }
    };
}

/// Checks the files on the command line, and prints each name beforehand.
///
/// # Errors
/// If one cannot be read.
pub fn replay(check: fn(&[u8])) -> io::Result<()> {
    for file in std::env::args_os().skip(1) {
        writeln!(io::stdout(), "{}", file.display())?;
        check(&std::fs::read(file)?);
    }
    Ok(())
}
