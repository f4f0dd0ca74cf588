//! Results on stdout, and progress on stderr.

use anyhow::{Context, Result};
use std::io::Write as _;

/// The reader of the results has closed the pipe.
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("standard output was closed")]
pub struct ClosedOutput;

/// A result, on stdout.
pub(crate) fn print_result(line: &str) -> Result<()> {
    match writeln!(std::io::stdout().lock(), "{line}") {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => Err(ClosedOutput.into()),
        result => result.context("standard output"),
    }
}

/// Prints progress on stderr.
pub(crate) fn print_progress(line: &str) -> Result<()> {
    writeln!(std::io::stderr().lock(), "{line}").context("standard error")
}

/// A flag's value as it is written on the command line.
pub(crate) fn value_name(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
}
