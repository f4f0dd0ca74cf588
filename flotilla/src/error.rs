//! The one failure type of all commands.

pub(crate) use service_cli::Failure as Error;
