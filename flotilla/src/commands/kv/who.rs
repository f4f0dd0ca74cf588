//! `flotilla kv who`: who changed a key last, and when.

use client::Client;
use kvserver::service::KeyLastChangeJson;
use serde_json::json;
use service_cli::Failure;
use service_cli::output::OutputFormat;

pub(super) const ABOUT: &str = "Show who changed a key last, and when

The answer is the token's name, the time, and the version that the change produced. Nodes record it only for the spaces in their
setting audit.writes; for any other change there is no answer, and the command fails with the reason.";

pub(super) async fn show_last_change_author(
    client: &Client,
    output: OutputFormat,
    space: &str,
    key: &[u8],
) -> Result<(), Failure> {
    if !proto::is_space_name(space) {
        return Err(Failure::Usage(format!("no space can have this name: {space}")));
    }
    let change = KeyLastChangeJson::from(client.space(space).last_change_audit_record(key).await?);
    Ok(output.write_text_or_json(format_last_change(&change), json!(change))?)
}

fn format_last_change(
    KeyLastChangeJson { who, at_ms, deleted, version, revision, .. }: &KeyLastChangeJson,
) -> String {
    let time = i64::try_from(*at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let time = time.map_or_else(|| format!("{at_ms} ms"), |time| time.to_string());
    match deleted {
        true => format!("deleted by {who} at {time} (revision {revision})"),
        false => format!("written by {who} at {time} (version {version}, revision {revision})"),
    }
}
