//! The single-key commands, and `scan`.

use super::partial::{AllowPartialFlag, check_complete};
use clap::Args;
use client::{Client, Deleted, LeaseId, Range, Record, Transaction, Version, WritePrecondition, Written};
use key_files::KeyValueLineJson;
use serde_json::{Value as Json, json};
use service_cli::Failure;
use service_cli::arguments::parse_duration;
use service_cli::output::{OutputFormat, escape_field, write_bytes, write_line, write_value};
use std::ffi::OsString;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::time::Duration;

/// Where a value comes from.
#[derive(Debug, Args)]
pub(crate) struct ValueSourceArgs {
    /// The value; - for standard input
    #[arg(required_unless_present = "file", conflicts_with = "file", allow_hyphen_values = true)]
    value: Option<OsString>,
    /// Read the value from a file; - for standard input
    #[arg(long)]
    file: Option<PathBuf>,
}

impl ValueSourceArgs {
    pub(super) async fn read_value(self) -> Result<Vec<u8>, Failure> {
        match (self.value, self.file) {
            (Some(value), _) if value != "-" => Ok(value.into_encoded_bytes()),
            (_, file) => common::task::spawn_blocking(move || {
                read_bounded(file.filter(|file| file.as_os_str() != "-"))
            })
            .await
            .map_err(|error| Failure::Failed(format!("reading the value failed: {error}")))?,
        }
    }
}

/// Read limit for a value, far above any cluster's limit, which the client enforces.
const VALUE_BYTES_READ_MAX: u64 = 64 << 20;

/// Reads a file or standard input, up to the read limit.
fn read_bounded(file: Option<PathBuf>) -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    let mut read = |source: &mut dyn Read| source.take(VALUE_BYTES_READ_MAX).read_to_end(&mut value);
    let (name, result) = match &file {
        Some(path) => (path.display().to_string(), File::open(path).and_then(|mut file| read(&mut file))),
        None => ("standard input".to_owned(), read(&mut std::io::stdin())),
    };
    result.map_err(|error| Failure::Failed(format!("{name}: {error}")))?;
    Ok(value)
}

pub(crate) async fn get(client: &Client, output: OutputFormat, key: &[u8]) -> Result<(), Failure> {
    let value = client.get(key).await?.ok_or(Failure::NotFound)?;
    match output {
        OutputFormat::Text => write_value(&value.bytes)?,
        OutputFormat::Json => {
            write_line(&record_json(key, &value.bytes, value.version, value.revision).to_string())?;
        }
    }
    Ok(())
}

/// A key's expiry, and the lease that its write requires.
#[derive(Debug, Args)]
pub(crate) struct ExpiryArgs {
    /// Expire the key after this time, unless it is overwritten first: 500ms, 30s, 5m
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "lease")]
    ttl: Option<Duration>,
    /// Expire the key with this lease, unless it is overwritten first
    #[arg(long, value_name = "LEASE")]
    lease: Option<u64>,
    /// Write only while this lease is alive
    #[arg(long, value_name = "LEASE")]
    if_lease: Option<u64>,
}

pub(crate) async fn put(
    client: &Client,
    output: OutputFormat,
    key: &[u8],
    (value, stay): (ValueSourceArgs, ExpiryArgs),
) -> Result<(), Failure> {
    let (value, transaction) = (value.read_value().await?, client.transaction());
    let transaction = match stay {
        ExpiryArgs { ttl: None, lease: None, if_lease: None } => {
            let client = client.following("")?;
            return report_written(output, &client, client.put(key, value).await?);
        }
        ExpiryArgs { ttl: Some(ttl), .. } => transaction.put_for(key, value, ttl),
        ExpiryArgs { lease: Some(lease), .. } => transaction.put_leased(key, value, LeaseId(lease)),
        ExpiryArgs { .. } => transaction.put(key, value),
    };
    let demanded = stay.if_lease.map(LeaseId);
    demanded.into_iter().fold(transaction, Transaction::while_alive).commit().await?;
    Ok(output.write_text_or_json("written", json!({"written": true}))?)
}

/// Writes a value under the next number, and prints its key.
pub(crate) async fn put_next(
    client: &Client,
    output: OutputFormat,
    prefix: &[u8],
    value: ValueSourceArgs,
) -> Result<(), Failure> {
    let numbered = client.put_next(prefix, value.read_value().await?).await?;
    match output {
        OutputFormat::Text => write_bytes(&[&escape_field(&numbered.key)[..], b"\n"].concat())?,
        OutputFormat::Json => {
            let KeyValueLineJson { key, b64, .. } = KeyValueLineJson::new(&numbered.key, b"");
            let line =
                json!({"key": key, "b64": b64, "number": numbered.number, "revision": numbered.revision.0});
            write_line(&line.to_string())?;
        }
    }
    Ok(())
}

pub(crate) async fn append_to_key(
    client: &Client,
    output: OutputFormat,
    key: &[u8],
    value: ValueSourceArgs,
) -> Result<(), Failure> {
    let client = client.following("")?;
    report_written(output, &client, client.append(key, value.read_value().await?).await?)
}

pub(crate) async fn compare_and_set(
    client: &Client,
    output: OutputFormat,
    key: &[u8],
    version: u64,
    value: ValueSourceArgs,
) -> Result<(), Failure> {
    let client = client.following("")?;
    let written = client.compare_and_set(key, Version(version), value.read_value().await?).await?;
    report_written(output, &client, written)
}

/// Writes a key that must not exist.
pub(crate) async fn create(
    client: &Client,
    output: OutputFormat,
    key: &[u8],
    value: ValueSourceArgs,
) -> Result<(), Failure> {
    compare_and_set(client, output, key, 0, value).await.map_err(|failure| match failure {
        Failure::VersionMismatch(version) => {
            Failure::Exit(4, format!("key exists already, at version {version}"))
        }
        other => other,
    })
}

/// Prints the write's result and the token of `client`, which has written nothing else.
fn report_written(output: OutputFormat, client: &Client, written: Written) -> Result<(), Failure> {
    let Written { version, revision, length } = written;
    let json =
        json!({"version": version.0, "revision": revision.0, "length": length, "token": client.token()});
    Ok(output.write_text_or_json(format!("version {version}"), json)?)
}

pub(crate) async fn delete(
    client: &Client,
    output: OutputFormat,
    key: &[u8],
    version: Option<u64>,
) -> Result<(), Failure> {
    let expect =
        version.map_or(WritePrecondition::Any, |version| WritePrecondition::Version(Version(version)));
    let client = client.following("")?;
    let Deleted { revision } = client.delete_if(key, expect).await?;
    Ok(output.write_text_or_json("deleted", json!({"revision": revision.0, "token": client.token()}))?)
}

/// Bounds of this size fit every node's limit on headers. With longer ones, a listing of keys reads the values too.
const URL_BOUNDS_BYTES_MAX: usize = 1_024;

/// Lists page by page, so that the first lines come at once and memory stays bounded.
pub(crate) async fn print_scan(
    client: &Client,
    output: OutputFormat,
    (range, partial): (Range, AllowPartialFlag),
    limit: Option<u64>,
    keys_only: bool,
) -> Result<(), Failure> {
    let mut left = limit.unwrap_or(u64::MAX);
    let page_records = range.page_records.min(u32::try_from(left).unwrap_or(u32::MAX)).max(1);
    let fits_url = range.prefix.len() + range.start.len() <= URL_BOUNDS_BYTES_MAX;
    let scan = partial.scan(client, Range { page_records, ..range });
    let mut scan = if keys_only && fits_url { scan.keys_only() } else { scan };
    while left > 0
        && let Some(page) = scan.next_page().await?
    {
        let mut lines = Vec::new();
        for record in page.records.iter().take(usize::try_from(left).unwrap_or(usize::MAX)) {
            append_formatted_record(output, record, keys_only, &mut lines);
            left -= 1;
        }
        write_bytes(&lines)?;
    }
    check_complete(&scan)
}

pub(crate) fn append_formatted_record(
    output: OutputFormat,
    record: &Record,
    keys_only: bool,
    lines: &mut Vec<u8>,
) {
    match output {
        OutputFormat::Text => {
            lines.extend_from_slice(&escape_field(&record.key));
            if !keys_only {
                lines.push(b'\t');
                lines.extend_from_slice(&escape_field(&record.value));
            }
        }
        OutputFormat::Json => {
            let value: &[u8] = if keys_only { &[] } else { &record.value };
            let mut json = record_json(&record.key, value, record.version, record.revision);
            if keys_only && let Some(fields) = json.as_object_mut() {
                fields.remove("value");
            }
            lines.extend_from_slice(json.to_string().as_bytes());
        }
    }
    lines.push(b'\n');
}

pub(crate) fn record_json(key: &[u8], value: &[u8], version: Version, revision: client::Revision) -> Json {
    let KeyValueLineJson { key, value, b64 } = KeyValueLineJson::new(key, value);
    json!({"key": key, "value": value, "b64": b64, "version": version.0, "revision": revision.0})
}
