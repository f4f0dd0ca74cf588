//! `--allow-partial`: listings that go on without the groups that do not answer.

use client::{Client, Range, Scan};
use service_cli::Failure;

/// The exit code of a listing that lacks shards.
const EXIT_PARTIAL: u8 = 6;

#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct AllowPartialFlag {
    /// Go on without the shards whose groups do not answer, name them, and exit with 6
    #[arg(long)]
    allow_partial: bool,
}

impl AllowPartialFlag {
    pub(super) fn scan(self, client: &Client, range: Range) -> Scan {
        if self.allow_partial { client.scan(range).allow_partial() } else { client.scan(range) }
    }
}

/// Fails if the scan has left out shards.
pub(super) fn check_complete(scan: &Scan) -> Result<(), Failure> {
    match scan.missing_shards() {
        missing if missing.is_empty() => Ok(()),
        missing => Err(Failure::Exit(
            EXIT_PARTIAL,
            format!("keys of these shards are missing, because no group answers for them: {missing}"),
        )),
    }
}
