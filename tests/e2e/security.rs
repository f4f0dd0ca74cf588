//! TLS, tokens and permissions.

mod access;
mod applications;
mod guests;
mod isolation;
mod logins;

mod permissions;

mod tls;
mod tokens;
mod traffic;
mod write_audit;
