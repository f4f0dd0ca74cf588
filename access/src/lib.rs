//! Who asks, and what they may do. This is the one place that decides it, for HTTP and for every door.
//!
//! # Vocabulary
//! A **token** is a name that everybody may know and a secret that only its holder does. The cluster keeps a **record** of
//! each: what it **grants**, and a digest of its secret. A **caller** is who asks, as their token says.
//!
//! ```text
//!   a request with a token ──▶ Authenticator ── by its name, then by its secret's digest ──▶ Caller
//!                                   ▲                                                          │ may(right, what)?
//!                   records ────────┘ whenever one has changed                                 ▼
//!                                                                             the handler, or 401, or 403
//! ```
//! Whatever is not known is refused: a token without a record, a record with a word that this build does not know, and
//! everybody for as long as a node has not read the records yet.
//!
//! # What this is not
//! Where records are kept and how nodes hear of them is `kvserver`'s matter; how a protocol says a token, each door's.

mod audited_spaces;
mod authenticator;
mod caller;
mod clock;
mod grant;
mod presented;
mod quota;
mod record;
mod redaction;
mod refusal;
mod token;
mod token_role;
mod witness;

pub use audited_spaces::AuditedSpaces;
pub use authenticator::{Authenticator, Deed, Mode};
pub use caller::{Caller, Holder, What};
pub use grant::{Grant, Keys, Role};
pub use presented::{COOKIE, token_in};
pub use quota::{StreamOwner, StreamPermit, StreamQuota};
pub use record::{Record, Secret, is_last_admin};
pub use redaction::{redact_audit_entry, redact_secrets};
pub use refusal::display_key;
pub use token::{Digest, SECRET_BYTES, Token, is_token_name};
pub use token_role::TokenRole;
pub use witness::{UNANSWERED, Witness};

/// The space of the cluster's own in which records are. Whoever writes there decides who may do what, so that it is for
/// admins alone.
pub const SPACE: &str = "access";

/// How the names of nodes' own tokens begin; no other may.
pub const NODE_PREFIX: &str = "node-";

/// The spaces whose keys configure the cluster: the load balancer's routes, and the record of the cluster's clock.
const CONFIGURATION_SPACES: [&str; 2] = ["balancer", "flotilla-clock"];

/// Whether a write to `space` needs an admin and leaves an audit entry: it holds tokens or configures the cluster.
///
/// Nodes write to the configuration spaces with their own tokens. A service that writes where its caller says must therefore
/// check the caller itself, or refuse these spaces.
pub fn is_protected_space(space: &str) -> bool {
    space == SPACE || CONFIGURATION_SPACES.contains(&space)
}
