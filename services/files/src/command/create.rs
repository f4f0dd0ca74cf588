//! `flotilla file create`.

use super::context::CommandContext;
use serde_json::json;
use service_cli::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct CreateArgs {
    /// 3 to 63 lowercase letters, digits, dots and hyphens
    #[arg(value_parser = super::remote_path::parse_bucket)]
    bucket: String,
}

pub(super) async fn create(
    context: &CommandContext,
    CreateArgs { bucket }: CreateArgs,
) -> Result<(), Failure> {
    if !context.api.create_bucket(&bucket).await? {
        return Err(Failure::Failed(format!("the bucket already exists: {bucket}")));
    }
    let path = format!("{bucket}/");
    context.report.result(&format!("created {path}"), &json!({ "status": "created", "path": path }))
}
