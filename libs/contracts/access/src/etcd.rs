//! etcd's users and roles, and what they allow in one tree.
//!
//! A token keeps its own rights, whatever the users are. Any other client is a user while authentication is enabled, and
//! otherwise has what the port gives it. So disabling authentication admits nobody whom the port refuses.
//!
//! The etcd endpoint stores the directory and runs bcrypt. This module decides.

mod directory;
mod error;
mod expiry;
mod password;
mod ranges;
mod rights;
#[cfg(test)]
mod tests;

pub use directory::{EtcdAuthChange, EtcdUser, EtcdUserDirectory, ROOT};
pub use error::EtcdAuthError;
pub use expiry::EtcdLoginActivity;
pub use password::{EtcdLoginToken, EtcdUserClaim, PasswordVerifier};
pub use ranges::{KeyRangeAccess, KeyRangePermission};
pub use rights::{EtcdAccessPolicy, EtcdCallCredentials, EtcdRights, check_open_without_token};
