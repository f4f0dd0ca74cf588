//! Tokens and what admins did, as JSON tells of them.

use crate::whole::whole_or_null;
use access::Role;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A token to be made.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "TokenRequest")]
pub struct NewTokenJson {
    /// Lowercase letters, digits and dashes.
    #[schemars(regex(pattern = "^[a-z0-9-]{1,40}$"))]
    pub name: String,
    /// What it allows. `backup` takes no keys or services.
    #[schemars(extend("enum" = ["read", "write", "admin", "backup"]), with = "String")]
    pub role: Role,
    /// With which keys: `space`, `space/prefix`, or `*`. Where neither keys nor services are named, everything is meant.
    #[serde(default)]
    pub keys: Vec<String>,
    /// With which services that there are; `cluster` is what the cluster tells of itself.
    #[serde(default)]
    pub services: Vec<String>,
    /// For how long it is good; for ever where that is null or left out.
    #[serde(default, deserialize_with = "whole_or_null")]
    pub lasts_ms: Option<u64>,
}

/// A token, whose secret is told this once.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "MadeToken")]
pub struct MadeTokenJson {
    /// The whole of it.
    pub token: String,
    /// What it allows.
    pub about: TokenJson,
}

/// A token without its secret.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Token")]
pub struct TokenJson {
    /// Its name.
    pub name: String,
    /// What it allows. A token of the role `backup` shows as `read`, with the services `cluster` and `role:backup`.
    #[schemars(with = "String")]
    pub role: Role,
    /// With which keys.
    pub keys: Vec<String>,
    /// With which services.
    pub services: Vec<String>,
    /// When its latest secret was made, in milliseconds since 1970.
    pub created_ms: u64,
    /// For each of its secrets until when it is good; null for ever. Two while it is changed over.
    pub until_ms: Vec<Option<u64>>,
}

/// All tokens.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Tokens")]
pub struct TokensJson {
    /// By their names.
    pub tokens: Vec<TokenJson>,
}

/// What admins did.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Audit")]
pub struct AuditJson {
    /// The latest last.
    pub deeds: Vec<DeedJson>,
}

/// One thing that an admin did.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AuditEntry")]
pub struct DeedJson {
    /// When, in milliseconds since 1970.
    pub at_ms: u64,
    /// The token's name.
    pub who: String,
    /// What was asked.
    pub what: String,
    /// The status that it was answered; 499 where its caller went away before.
    pub status: u16,
}
