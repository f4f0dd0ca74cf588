//! `flotilla file quota`.

use super::context::CommandContext;
use crate::usage::BucketQuota;
use common::units::{format_bytes, parse_bytes};
use serde_json::json;
use service_cli::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct QuotaArgs {
    /// An existing bucket
    #[arg(value_parser = super::remote_path::parse_bucket)]
    bucket: String,
    /// A size such as 10GiB, or none
    #[arg(value_parser = parse_quota)]
    size: BucketQuota,
}

pub(super) async fn set(
    context: &CommandContext,
    QuotaArgs { bucket, size }: QuotaArgs,
) -> Result<(), Failure> {
    context.api.set_quota(&bucket, &size).await?;
    let (path, limit) = (format!("{bucket}/"), size.bytes.map_or_else(|| "none".to_owned(), format_bytes));
    context
        .report
        .result(&format!("quota of {path}: {limit}"), &json!({ "path": path, "quota_bytes": size.bytes }))
}

fn parse_quota(text: &str) -> Result<BucketQuota, String> {
    Ok(BucketQuota { bytes: (text != "none").then(|| parse_bytes(text)).transpose()? })
}
