//! TLS, tokens and permissions.

mod access;
mod guests;
mod isolation;
pub(crate) mod permission_table;
pub(crate) mod permissions;
pub(crate) mod secured;
mod tls;
mod tokens;
mod write_audit;
