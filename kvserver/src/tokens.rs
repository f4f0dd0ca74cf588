//! The cluster's access tokens: ordinary values in a dedicated space, cached on every node.
//!
//! ```text
//!   token routes ─ TokenStore ──▶ space `access`: {tokens}/<name>, {tokens}logins, founded/<digest>, audit/<number>, sealed-signing-key,
//!                                                 recovery-public-key
//!                                       │ a watch on every node
//!                                       ▼
//!                                 TokenSyncTask ──▶ Authenticator: who asks
//! ```
//! Each node has its own token, new at each start, with which its services call other nodes. Its secret is never stored on
//! disk.

mod copies;
mod loaded;
mod sync;

pub(crate) use copies::{TOKEN_COPY_SERVICE, TokenCopies, TokenCopy};
pub(crate) use loaded::LoadedTokens;
pub(crate) use sync::{TokenSyncTask, serve_token_reads};
