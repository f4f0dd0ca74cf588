//! The error of one topic or resource in an admin request, and the checks that all these requests share.

use crate::context::{DeniedKafkaAccess, RequestContext};
use crate::error_code::ErrorCode;
use common::btree::CollectBTree;
use service_host::Right;
use service_partitions::Error as LogError;
use std::collections::BTreeSet;

/// The most topics or resources in a request. The response to each can be a hundred times its size.
const RESOURCES_MAX: usize = 5000;

/// A code for the client, and a message for its user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct AdminError {
    pub(super) code: ErrorCode,
    message: String,
}

impl AdminError {
    pub(super) fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }
}

impl From<LogError> for AdminError {
    fn from(error: LogError) -> Self {
        let code = match ErrorCode::from(&error) {
            // Admin clients do not expect this code, which concerns a partition.
            ErrorCode::NotLeaderOrFollower => ErrorCode::RequestTimedOut,
            code => code,
        };
        Self::new(code, error.to_string())
    }
}

/// The two fields in which a response reports a result.
pub(super) fn code_and_message(error: Option<AdminError>) -> (ErrorCode, Option<String>) {
    error.map_or((ErrorCode::None, None), |error| (error.code, Some(error.message)))
}

pub(super) fn authorize(context: &RequestContext, right: Right, topic: &str) -> Result<(), AdminError> {
    let allowed = context.caller.may_access_topic(right, topic);
    allowed.map_err(|error| {
        AdminError::new(context.refuse(DeniedKafkaAccess::Topic, &error.message), error.message)
    })
}

pub(super) fn check_count(resources: usize) -> Result<(), AdminError> {
    if resources > RESOURCES_MAX {
        return Err(AdminError::new(
            ErrorCode::InvalidRequest,
            format!("at most {RESOURCES_MAX} resources fit a request"),
        ));
    }
    Ok(())
}

/// The verdict on each of the names that a request changes. As in Kafka, a name that occurs twice is not changed at all.
pub(super) fn check_names<T: Ord + Copy>(names: impl Iterator<Item = T>) -> Vec<Result<(), AdminError>> {
    let (names, mut seen) = (Vec::from_iter(names), BTreeSet::new());
    let repeated = names.iter().filter(|name| !seen.insert(**name)).collect_set();
    let check = |name| match repeated.contains(name) {
        true => Err(AdminError::new(ErrorCode::InvalidRequest, "the request has this name twice")),
        false => check_count(names.len()),
    };
    names.iter().map(check).collect()
}
