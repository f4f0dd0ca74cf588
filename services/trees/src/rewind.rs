//! `flotilla tree rewind`.

use client::Client;
use serde_json::{Value, json};
use service_cli::escape::escape_line;
use service_cli::output::OutputFormat;
use service_cli::terminal::print_note;
use service_cli::{Failure, confirm_loss};
use std::io;
use tree_restore::{RewindAction, RewindObserver, TreeRewind};

#[derive(Debug, clap::Args)]
pub(crate) struct RewindArgs {
    /// The tree
    name: String,
    /// The revision whose contents return, in decimal or as a zxid such as 0x1f
    #[arg(long, value_name = "REVISION", value_parser = parse_revision)]
    to: u64,
    /// Only the keys with this prefix; for ZooKeeper, this path with its subtree
    #[arg(long, value_parser = clap::builder::NonEmptyStringValueParser::new())]
    prefix: Option<String>,
    /// Print what would be created, changed and deleted, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
}

/// Counts the differences, and prints each if it has a `listing` format.
#[derive(Default)]
struct RewindTally {
    listing: Option<OutputFormat>,
    output_error: Option<io::Error>,
    has_started: bool,
    created: u64,
    changed: u64,
    deleted: u64,
    skipped: u64,
}

pub(crate) async fn rewind_tree(
    client: &Client,
    args: RewindArgs,
    output: OutputFormat,
) -> Result<(), Failure> {
    let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
    let rewind = TreeRewind::open(client.tree(&args.name)?, args.to, prefix).await.map_err(to_failure)?;
    if args.dry_run {
        return print_preview(&rewind, output).await;
    }
    if !args.yes {
        confirm_rewind(&rewind, &args).await?;
    }
    let mut tally = RewindTally::default();
    let report = match rewind.apply(&mut tally).await {
        Err(error) if tally.has_started => {
            return Err(Failure::Failed(format!(
                "{}; the rewind may be incomplete: run it again with --yes",
                error.message
            )));
        }
        report => report.map_err(to_failure)?,
    };
    report.warnings.iter().for_each(|warning| print_note(&format!("warning: {warning}")));
    let text = format!(
        "{}; the tree {} is at revision {}\nto undo this, run the same command with --to {}",
        tally.to_text(),
        args.name,
        report.revision,
        report.undo_revision
    );
    let mut summary = tally.to_json();
    summary["revision"] = report.revision.into();
    summary["undo_revision"] = report.undo_revision.into();
    Ok(output.write_text_or_json(text, summary)?)
}

async fn print_preview(rewind: &TreeRewind, output: OutputFormat) -> Result<(), Failure> {
    let mut tally = RewindTally { listing: Some(output), ..RewindTally::default() };
    rewind.preview(&mut tally).await.map_err(to_failure)?;
    tally.output_error.take().map_or(Ok(()), Err)?;
    Ok(output.write_text_or_json(format!("dry run: {}", tally.to_text()), tally.to_json())?)
}

async fn confirm_rewind(rewind: &TreeRewind, args: &RewindArgs) -> Result<(), Failure> {
    let mut tally = RewindTally::default();
    rewind.preview(&mut tally).await.map_err(to_failure)?;
    let loss = format!("this puts the tree {} back to revision {} ({})", args.name, args.to, tally.to_text());
    confirm_loss(&loss, "").await
}

fn parse_revision(text: &str) -> Result<u64, &'static str> {
    let (digits, radix) = text.strip_prefix("0x").map_or((text, 10), |digits| (digits, 16));
    let revision = u64::from_str_radix(digits, radix).ok().filter(|revision| *revision > 0);
    revision.ok_or("expected a revision, such as 31 or 0x1f; `flotilla restore --at` takes a time")
}

fn to_failure(error: proto::Error) -> Failure {
    if error.code == proto::Code::NotFound {
        Failure::Missing(error.message)
    } else {
        Failure::Failed(error.message)
    }
}

impl RewindTally {
    fn to_text(&self) -> String {
        let Self { created, changed, deleted, skipped, .. } = *self;
        let counts = format!("{created} created, {changed} changed, {deleted} deleted");
        if skipped == 0 {
            counts
        } else {
            format!("{counts}, {skipped} skipped because of their leases or sessions")
        }
    }

    fn to_json(&self) -> Value {
        json!({"created": self.created, "changed": self.changed, "deleted": self.deleted, "skipped": self.skipped})
    }
}

impl RewindObserver for RewindTally {
    /// The operator needs this revision also if the command is killed.
    fn note_start(&mut self, undo_revision: u64) {
        self.has_started = true;
        print_note(&format!("rewinding from revision {undo_revision}"));
    }

    fn note_difference(&mut self, action: RewindAction, name: &[u8]) {
        let (verb, count) = match action {
            RewindAction::Create => ("create", &mut self.created),
            RewindAction::Change => ("change", &mut self.changed),
            RewindAction::Delete => ("delete", &mut self.deleted),
            RewindAction::Skip => ("skip", &mut self.skipped),
        };
        *count += 1;
        if let Some(output) = self.listing.filter(|_| self.output_error.is_none()) {
            let name = escape_line(name);
            self.output_error = output
                .write_text_or_json(format!("{verb:6} {name}"), json!({"action": verb, "name": name}))
                .err();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::parse_revision;

    /// ZooKeeper's tools print zxids in hexadecimal.
    #[test]
    fn a_revision_is_decimal_or_hexadecimal() {
        assert_eq!(["31", "0x1f", "0x1F"].map(parse_revision), [Ok(31); 3]);
        assert!(["0", "0x0", "0x", "1f", "10m"].into_iter().all(|text| parse_revision(text).is_err()));
    }
}
