//! Keeps a token of one database inside it. A command's [`TopicScope`] names that database.
//!
//! A view checks the database whenever it locates a key, so a data command that forgets to check still fails.

use crate::error::{CommandError, reject_command};
use crate::limits::DATABASES;
use service_host::TopicScope;
use std::ops::Range;

/// The databases that a client may use. It starts in the first, which also stores its scripts and functions.
pub fn allowed_databases(scope: &TopicScope) -> Range<u16> {
    scope.private_database().map_or(0..DATABASES, |db| db..db + 1)
}

/// Returns `db` if the client may use it.
pub fn check_database(scope: &TopicScope, db: u16) -> Result<u16, CommandError> {
    match scope.private_database() {
        Some(own) if own != db => {
            let cure = format!("it is limited to the database {own}; end the Redis URL with /{own}");
            reject_command(permission_error_text(scope, &format!("use the database {db}"), &cure))
        }
        _ => Ok(db),
    }
}

/// The text of a `NOPERM` error.
pub fn permission_error_text(scope: &TopicScope, action: &str, cure: &str) -> String {
    match scope.token_name() {
        Some(token) => format!("NOPERM the token {token} may not {action}: {cure}"),
        None => format!("NOPERM no client may {action}: {cure}"),
    }
}
