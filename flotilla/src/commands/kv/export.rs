//! `flotilla kv export`: writes keys and values to a file that appears only when it is complete, or to stdout.

mod target;

use super::partial::{AllowPartialFlag, check_complete};
use super::progress::progress_bar;
use clap::Args;
use client::{Client, Range, Record, Scan};
use key_files::{ExportFormatter, KvFileFormat};
use serde_json::json;
use service_cli::Failure;
use service_cli::arguments::local_path_parser;
use service_cli::output::OutputFormat;
use service_cli::signals::ShutdownSignalReceiver;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use target::ExportSink;

pub(crate) const ABOUT: &str = "Write keys and values to a file

The file's extension selects the format, in any letter case: .csv, .tsv or .jsonl, unless --format is given. An import of the
file gives the same keys and values: what a format cannot hold is refused. In a csv, text that looks like a formula
gets a leading apostrophe, which an import removes.

The file is written under a temporary name and renamed when it is complete, so that a failed or
interrupted export leaves an earlier one as it was. A link is followed; devices and pipes are refused: - writes to
standard output, without a summary. All formats but lines are in byte order of the keys. lines restores a file that
was imported as lines, in the order of its line numbers; it is sorted in memory. Of equal lines only the last comes
back, empty lines do not, and a last line without a line break gains one. The export is not a snapshot: concurrent
writes may or may not be included.";

#[derive(Debug, Args)]
pub(crate) struct ExportArgs {
    /// The file, replaced only when the export is complete; - for standard output
    #[arg(value_parser = local_path_parser())]
    file: PathBuf,
    /// Only keys with this prefix
    #[arg(long, default_value = "")]
    prefix: OsString,
    /// File format [default: from the file extension, or jsonl if there is none]
    #[arg(long, value_enum)]
    format: Option<KvFileFormat>,
    /// Write bytes unescaped, for tsv and lines; import such a file with --raw
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    partial: AllowPartialFlag,
}

pub(crate) async fn run(client: &Client, output: OutputFormat, args: ExportArgs) -> Result<(), Failure> {
    let ExportArgs { file, prefix, format, raw, partial } = args;
    let format = format.map_or_else(|| format_from_extension(&file), Ok)?;
    if raw && !format.supports_raw() {
        return Err(Failure::Usage("--raw is for --format tsv and --format lines".into()));
    }
    let range =
        Range { page_bytes: 1 << 20, page_records: 10_000, ..Range::prefix(prefix.as_encoded_bytes()) };
    let (mut scan, rendering) = (partial.scan(client, range), ExportFormatter::new(format, raw));
    if file.as_os_str() == "-" {
        export_keys(&mut scan, ExportSink::stdout(), format, rendering).await?;
        return check_complete(&scan);
    }
    // Only a file needs cleanup. Catch signals before creating it.
    let mut signals = ShutdownSignalReceiver::install_handlers()?;
    let target = ExportSink::create_file(&file)?;
    let keys = tokio::select! {
        keys = export_keys(&mut scan, target, format, rendering) => keys?,
        signal = signals.recv() => {
            let message = format!("export was ended by {signal}, nothing was written: {}", file.display());
            return Err(Failure::Interrupted(signal, message));
        }
    };
    output.write_text_or_json(format!("{keys} keys exported"), json!({"keys": keys}))?;
    check_complete(&scan)
}

/// The format that the file's extension implies.
fn format_from_extension(file: &Path) -> Result<KvFileFormat, Failure> {
    match (KvFileFormat::from_extension(file), file.extension()) {
        (Some(format), _) => Ok(format),
        (None, None) => Ok(KvFileFormat::Jsonl),
        (None, Some(ending)) => Err(Failure::Usage(format!(
            "the extension .{} is not a known format: .csv, .tsv and .jsonl are, and --format lines, tsv, csv or jsonl \
            goes with any file name",
            ending.to_string_lossy()
        ))),
    }
}

/// Writes all keys to `target`, completes it, and returns the key count.
async fn export_keys(
    scan: &mut Scan,
    mut target: ExportSink,
    format: KvFileFormat,
    mut rendering: ExportFormatter,
) -> Result<u64, Failure> {
    let progress = progress_bar(None, "keys");
    target.write(rendering.header_line())?;
    let mut line = Vec::new();
    let mut write_record = |key: &[u8], value: &[u8]| {
        line.clear();
        rendering.append_record(key, value, &mut line).map_err(Failure::Failed)?;
        target.write(&line)
    };
    let mut keys = 0;
    // The lines format is buffered, to be sorted by line number.
    let mut numbered = Vec::new();
    while let Some(page) = scan.next_page().await? {
        keys += page.records.len() as u64;
        for Record { key, value, .. } in page.records {
            if format == KvFileFormat::Lines {
                numbered.push((parse_line_number(&key, &value).map_err(Failure::Failed)?, key));
            } else {
                write_record(&key, &value)?;
            }
        }
        progress.set_position(keys);
    }
    numbered.sort_unstable();
    numbered.iter().try_for_each(|(_, key)| write_record(key, &[]))?;
    target.flush_and_commit()?;
    progress.finish_and_clear();
    Ok(keys)
}

/// Parses the line number that an import as lines stored.
fn parse_line_number(key: &[u8], value: &[u8]) -> Result<u64, String> {
    let number = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| {
        format!("value is not a line number, use another --format or --prefix: {}", key.escape_ascii())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The extension selects the format; none means jsonl, and an unknown one is rejected.
    #[test]
    fn endings_tell_formats() {
        for (file, format) in
            [("a.CSV", KvFileFormat::Csv), ("a.b/keys", KvFileFormat::Jsonl), ("-", KvFileFormat::Jsonl)]
        {
            assert_eq!(format_from_extension(Path::new(file)).expect("it is known"), format, "{file}");
        }
        for file in ["words.txt", "keys.json", "keys.csv.gz"] {
            match format_from_extension(Path::new(file)) {
                Err(Failure::Usage(why)) => assert!(why.contains(".csv, .tsv and .jsonl"), "{why}"),
                other => panic!("{file}: {other:?}"),
            }
        }
    }

    /// Only what an import as lines stored counts as a line number.
    #[test]
    fn line_numbers_are_told_apart() {
        assert_eq!(parse_line_number(b"k", b"12"), Ok(12));
        assert!(parse_line_number(b"k", b"1x").is_err() && parse_line_number(b"k", b"").is_err());
    }
}
