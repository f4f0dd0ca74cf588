//! The cluster's access tokens: ordinary values in a dedicated space, cached on every node.
//!
//! ```text
//!   api::tokens ── TokenStore ──▶ space `access`: {tokens}/<name>, {tokens}logins, founded/<digest>, audit/<number>, sealed-signing-key
//!                                       │ a watch on every node
//!                                       ▼
//!                                 TokenSyncTask ──▶ Authenticator: who asks
//! ```
//! Each node has its own token, new at each start, with which its services call other nodes. Its secret is never stored on
//! disk.

mod copies;
mod leases;
mod loaded;
mod logins;
mod recovery_key;
mod signing;
mod store;
mod sync;

pub(crate) use copies::{TOKEN_COPY_SERVICE, TokenCopies, TokenCopy};
pub(crate) use leases::LeaseOwnerKeyBuilder;
pub(crate) use loaded::LoadedTokens;
pub use recovery_key::RecoveryKey;
pub use signing::SEALED_SIGNING_KEY;
pub use store::{
    IMPORTED_PREFIX as IMPORTED_SECRET_PREFIX, INACTIVE_TOKEN_PREFIX, TOKENS as TOKEN_KEY_PREFIX,
    fresh_token, is_node_token,
};
pub(crate) use store::{IssuedToken, StoredAuditEntry, TokenStore};
pub(crate) use store::{NAME_USED, NO_SUCH_TOKEN};
pub(crate) use sync::TokenSyncTask;
