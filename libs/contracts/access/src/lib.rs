//! Authentication and authorisation, for HTTP and for every other protocol, and the fair sharing of a node among callers
//! ([`RequestMemory`], [`FairBudget`], [`StreamQuota`]).
//!
//! # Vocabulary
//! A **token** has a public name and a secret. The cluster stores a **record** of each token: its **grant** and a digest of
//! its secret. A **caller** is the sender of a request, identified by its token. A **chosen login** is an id and a secret
//! from another system that stand for a token.
//!
//! ```text
//!   a request with a token ──▶ Authenticator ── by its name, then by its secret's digest ──▶ Caller
//!                                   ▲                                                          │ may(right, what)?
//!                   records ────────┘ whenever one has changed                                 ▼
//!                                                                             the handler, or 401, or 403
//! ```
//! Anything unknown is rejected: a token without a record, a record with a field that this build does not know, and every
//! caller until the node has loaded the records.
//!
//! # What this is not
//! `kvserver` stores the records and distributes them to the nodes. Each protocol's listener extracts the token from its
//! requests.

mod add_only;
mod audit_guard;
mod audited_spaces;
mod authenticator;
mod budget;
mod caller;
mod clock;
mod compat;
mod exhaustion_log;
mod files;
mod forbidden_message;
mod grant;
mod http_token;
mod login;
mod quota;
mod rate_limiter;
mod reach;
mod record;
mod redaction;
mod resource_scope;
mod role_grant;
mod s3_key;
mod scram;
mod stored_token;
mod task_claim;
mod token;
mod token_role;
mod topic_scope;
mod topics;

pub use audit_guard::{AuditGuard, UNANSWERED};
pub use audited_spaces::AuditedSpaces;
pub use authenticator::{AdminAuditEvent, Authenticator, TokenMode};
pub use budget::{
    AccountUsage, BudgetHolder, FairBudget, MemoryAccount, MemoryClass, MemoryError, Meter, MeterCharge,
    RequestMemory, Reservation, TransferPace, attach_guard,
};
pub use caller::{Caller, PermissionTarget, TokenHolder};
pub use exhaustion_log::ExhaustionLog;
pub use forbidden_message::display_key;
pub use grant::{Grant, KeyScope, Role};
pub use http_token::{COOKIE, token_from_headers};
pub use login::{LoginProtocol, SealedLogin};
pub use proto::SIGNING_KEY_NAME;
pub use quota::{StreamPermit, StreamQuota, StreamQuotaKey};
pub use rate_limiter::{ClusterRateLimiter, RateLimitCounters, RateLimitUsage};
pub use reach::{ServiceAdmission, TokenReach};
pub use record::{StoredSecret, TokenRecord, is_last_admin};
pub use redaction::{redact_audit_entry, redact_secrets};
pub use resource_scope::ResourceScope;
pub use s3_key::{S3Key, SIGNING_SPACE, SigningKey};
pub use scram::{SCRAM_ITERATIONS, ScramHash, scram_salt};
pub use stored_token::StoredToken;
pub use task_claim::{is_task_claim, task_claim};
pub use token::{Digest, SECRET_BYTES, Token, is_token_name};
pub use token_role::AssignableTokenRole;
pub use topic_scope::TopicScope;

#[doc(hidden)]
pub use compat::*;

/// The space that holds the token records. Only admins can access it, because a write there changes permissions.
pub const SPACE: &str = "access";

/// The prefix of the nodes' own token names. No other token may use it.
pub const NODE_PREFIX: &str = "node-";

/// The resources other than keys that a key scope can limit.
pub const RESOURCE_SCOPES: [ResourceScope; 2] = [files::FILES, topics::TOPICS];

/// The spaces whose keys configure the cluster: the load balancer's routes, the record of the cluster's clock, retention,
/// and scrape targets and alert rules, which make nodes send requests.
const CONFIGURATION_SPACES: [&str; 4] = ["balancer", "flotilla-clock", "flotilla-settings", METRICS_SPACE];

/// Only admins and nodes may even read this space: the URL of an alert rule's webhook is a secret.
const METRICS_SPACE: &str = "flotilla-metrics";

/// The spaces whose keys name chunks: those of files, of the partitioned log, and of log lines and samples. They are useless
/// without the chunks, and a wrong key there would expose or delete any file or record.
pub const SPACES_NAMING_CHUNKS: [&str; 3] = ["flotilla-files", "flotilla-log", "flotilla-telemetry"];

/// The spaces that say where chunks are, and what Kafka's groups and transactions have decided.
const BOOKKEEPING_SPACES: [&str; 2] = ["flotilla-chunks", "flotilla-kafka"];

/// The prefixes of the keys in `space` that are written in order to read or trim topics: consumers' groups, offsets and
/// positions, and retention's counts.
pub fn consumer_state_prefixes(space: &str) -> &'static [&'static str] {
    match space {
        "flotilla-kafka" => &["group"],
        "flotilla-log" => &["group-"],
        "flotilla-topics" => &["@offsets/"],
        "pubsub" => &["groups/", "positions/", "retention/"],
        _ => &[],
    }
}

/// Whether a write to `space` needs an admin and leaves an audit entry: it holds tokens, files or the partitioned log, or
/// configures the cluster.
///
/// Nodes write to the configuration spaces with their own tokens. A service that writes to a space of its caller's choice
/// must therefore check the caller itself, or reject these spaces.
pub fn is_protected_space(space: &str) -> bool {
    [SPACE, SIGNING_SPACE].contains(&space)
        || CONFIGURATION_SPACES.contains(&space)
        || SPACES_NAMING_CHUNKS.contains(&space)
        || BOOKKEEPING_SPACES.contains(&space)
}
