//! What `flotilla restore` prints at its end: which backup it took, and what it changed or would change.

use crate::commands::backup::summary::{describe_files, with_file_bytes, with_missing_keys};
use crate::commands::change_output::print_shifted_changes;
use flotilla_backup::{Comparison, RestorePreviewReport, RestoreReport, RestoredData};
use serde_json::{Value, json};
use service_cli::Failure;
use service_cli::output::OutputFormat;

pub(super) fn format_summary(
    output: OutputFormat,
    RestoreReport { folder, manifest, data }: &RestoreReport,
) -> String {
    let taken = &manifest.taken;
    let (text, mut fields) = match data {
        RestoredData::Loaded { keys, has_files: true } => (
            format!("{keys} keys{}", describe_files(manifest)),
            with_file_bytes(json!({"keys": keys}), manifest),
        ),
        RestoredData::Loaded { keys, has_files: false } => (format!("{keys} keys"), json!({"keys": keys})),
        RestoredData::Compared(comparison) => {
            (format!("{}{},", comparison.describe_counts(), comparison.totals()), counts_json(comparison))
        }
    };
    fields["taken"] = taken.as_str().into();
    fields["folder"] = folder.display().to_string().into();
    match output {
        OutputFormat::Text => format!("{text} as of {taken}"),
        OutputFormat::Json => with_missing_keys(fields, manifest).to_string(),
    }
}

pub(super) async fn print_preview(
    output: OutputFormat,
    preview: &RestorePreviewReport,
) -> Result<(), Failure> {
    print_shifted_changes(&preview.comparison, preview.expiry_shift_ms, output).await?;
    let (taken, folder) = (&preview.manifest.taken, preview.folder.display().to_string());
    let text = format!("dry run as of {taken}: nothing was written");
    Ok(output.write_text_or_json(text, json!({"dry_run": true, "taken": taken, "folder": folder}))?)
}

fn counts_json(comparison: &Comparison) -> Value {
    let datasets = comparison.datasets.iter().map(|it| json!({"kind": it.pair.kind.name(), "dataset": it.pair.destination.dataset, "counts": it.counts}));
    json!({"datasets": Vec::from_iter(datasets), "totals": comparison.totals()})
}
