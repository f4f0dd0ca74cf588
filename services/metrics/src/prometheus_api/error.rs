//! Errors with the statuses and the body that Prometheus gives them.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use proto::{Error, ErrorClass, IntoError};
use schemars::JsonSchema;
use serde::Serialize;
use service_promql::QueryError;
use std::fmt::Display;

#[derive(Clone, Copy, Debug, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "PrometheusErrorType")]
pub(super) enum ErrorType {
    BadData,
    Execution,
    Timeout,
    Unavailable,
    Internal,
}

#[derive(Debug)]
pub(super) struct ApiError {
    pub(super) kind: ErrorType,
    pub(super) message: String,
}

/// An error in Prometheus' format.
#[derive(Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "PrometheusError")]
pub(super) struct ErrorBody {
    /// Always `error`.
    status: &'static str,
    error_type: ErrorType,
    error: String,
}

impl ApiError {
    pub(super) fn invalid_parameter(name: &str, why: impl Display) -> Self {
        Self { kind: ErrorType::BadData, message: format!("invalid parameter {name:?}: {why}") }
    }
}

impl From<QueryError> for ApiError {
    fn from(error: QueryError) -> Self {
        let kind = match &error {
            QueryError::Parse { .. } | QueryError::BadRequest(_) => ErrorType::BadData,
            QueryError::Timeout => ErrorType::Timeout,
            QueryError::Store(error) => match error.code.class() {
                ErrorClass::Internal => ErrorType::Internal,
                ErrorClass::Overloaded | ErrorClass::Unavailable | ErrorClass::Timeout => {
                    ErrorType::Unavailable
                }
                ErrorClass::Invalid
                | ErrorClass::TooLarge
                | ErrorClass::Unauthenticated
                | ErrorClass::PermissionDenied
                | ErrorClass::NotFound
                | ErrorClass::Conflict
                | ErrorClass::PreconditionFailed
                | ErrorClass::StorageFull => ErrorType::Execution,
            },
            _ => ErrorType::Execution,
        };
        Self { kind, message: error.to_string() }
    }
}

impl From<Error> for ApiError {
    fn from(error: Error) -> Self {
        QueryError::from(error).into()
    }
}

impl From<client::Error> for ApiError {
    fn from(error: client::Error) -> Self {
        error.into_error().into()
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = match self.kind {
            ErrorType::BadData => StatusCode::BAD_REQUEST,
            ErrorType::Execution => StatusCode::UNPROCESSABLE_ENTITY,
            ErrorType::Timeout | ErrorType::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            ErrorType::Internal => StatusCode::INTERNAL_SERVER_ERROR,
        };
        (status, Json(ErrorBody { status: "error", error_type: self.kind, error: self.message }))
            .into_response()
    }
}
