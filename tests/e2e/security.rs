//! TLS, tokens and permissions.

mod access;
mod applications;
mod certificates;
mod guests;
mod isolation;
mod logins;

mod permissions;

mod tls;
mod tokens;
mod traffic;
mod write_audit;
