//! `flotilla file share`.

use super::context::CommandContext;
use super::remote_path::RemotePath;
use crate::share::NewShareLink;
use service_cli::Failure;
use service_cli::arguments::{parse_duration, to_millis};
use std::time::Duration;

#[derive(Debug, clap::Args)]
pub(super) struct ShareArgs {
    /// The file
    #[arg(value_name = "BUCKET/KEY")]
    path: RemotePath,
    /// How long the link works; at most 7d
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration)]
    ttl: Duration,
}

pub(super) async fn share(
    context: &CommandContext,
    ShareArgs { path, ttl }: ShareArgs,
) -> Result<(), Failure> {
    if path.is_folder() {
        return Err(Failure::Usage(format!("a link shares one file, not a bucket or folder: {path}")));
    }
    let link = context.api.share(&NewShareLink { path: path.to_string(), ttl_ms: to_millis(ttl) }).await?;
    context.report.result(&link.url, &link)
}
