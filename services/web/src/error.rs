//! Why a site cannot be read or changed, as an HTTP status and as an exit code.

use axum::http::StatusCode;
use service_host::{Failure, Problem};
use std::fmt;

/// A mistake of the caller. Nothing has changed, and a retry fails again.
#[derive(Debug)]
pub(crate) enum SiteError {
    /// The site or version does not exist.
    Missing(String),
    /// The host's name or the content is not acceptable.
    Invalid(String),
}

impl SiteError {
    pub(crate) fn no_site(host: &str) -> Self {
        Self::Missing(format!("{host} has no site"))
    }
}

impl fmt::Display for SiteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Missing(message) | Self::Invalid(message)) = self;
        f.write_str(message)
    }
}

impl std::error::Error for SiteError {}

pub(crate) fn into_problem(error: Failure) -> Problem {
    let status = match error.downcast_ref() {
        Some(SiteError::Missing(_)) => StatusCode::NOT_FOUND,
        Some(SiteError::Invalid(_)) => StatusCode::BAD_REQUEST,
        None => StatusCode::INTERNAL_SERVER_ERROR,
    };
    let problem = error.downcast::<Problem>().map(|problem| *problem);
    problem
        .or_else(|error| error.downcast::<client::Error>().map(|error| Problem::from(*error)))
        .unwrap_or_else(|error| Problem::new(status, error.to_string()))
}

pub(crate) fn into_command_failure(error: Failure) -> service_cli::Failure {
    match error.downcast_ref() {
        Some(SiteError::Missing(message)) => service_cli::Failure::Missing(message.clone()),
        Some(SiteError::Invalid(message)) => service_cli::Failure::Usage(message.clone()),
        None => error
            .downcast::<client::Error>()
            .map_or_else(service_cli::Failure::from_error, |error| (*error).into()),
    }
}
