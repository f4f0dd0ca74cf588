//! Share links: URLs that let anyone read one file until they expire.
//!
//! Like a presigned S3 URL, a link is signed with the S3 key that derives from its creator's token, and nothing is stored. The
//! download has that token's permissions, so revoking the token ends its links. A link that was made without a token has an empty
//! key, and works only while the cluster requires none.

use crate::file::{self, FileUrl};
use crate::wire::{ROOT_URL, file_url};
use axum::extract::{Path, Query, State};
use axum::http::header::CACHE_CONTROL;
use axum::http::{HeaderMap, Method, StatusCode};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};
use common::hex;
use hmac::{Hmac, KeyInit, Mac};
use http_routes::interrupt_body;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{BudgetHolder, Caller, Host, JsonBody, PermissionTarget, Problem, Right};
use service_objects::{ObjectPath, Objects};
use sha2::Sha256;

/// The path that creates links, and the prefix of each link.
pub(crate) const LINKS_URL: &str = "/v1/files/-/links";

/// Seven days, as for a presigned S3 URL.
const TTL_MS_MAX: u64 = 7 * 24 * 3_600_000;

const NO_SIGNING_KEY: &str = "the cluster has no signing key for links yet; an admin creates it with `flotilla token recovery-key --to FILE`, \
                              where FILE is the cluster's recovery key if it has one";

/// A file to share.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct NewShareLink {
    /// `BUCKET/KEY`.
    pub(crate) path: String,
    /// How long the link works, in ms; at most seven days.
    pub(crate) ttl_ms: u64,
}

/// A link that reads one file without a token.
#[derive(Serialize, Deserialize, JsonSchema)]
pub(crate) struct ShareLink {
    /// The path and query, which work at every node.
    pub(crate) url: String,
    /// When the link stops working, in ms since 1970.
    pub(crate) expires_ms: u64,
}

/// The query of a link.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct LinkQuery {
    /// When the link stops working, in ms since 1970.
    expires_ms: u64,
    /// The name of the token that made the link.
    signer: Option<String>,
    /// The HMAC-SHA256 of the file's path and the expiry, in hex.
    signature: String,
}

pub(crate) async fn create(
    State(host): State<Host>,
    Extension(caller): Extension<Caller>,
    JsonBody(NewShareLink { path, ttl_ms }): JsonBody<NewShareLink>,
) -> Result<Json<ShareLink>, Problem> {
    caller.may_access_file(Right::Read, &path)?;
    if !(1..=TTL_MS_MAX).contains(&ttl_ms) {
        return Err(Problem::bad_request("a link must expire after 1 ms to 7 days"));
    }
    Objects::of(&host)?.get(&path.parse::<ObjectPath>()?).await?;
    let signer = matches!(caller, Caller::Holder(_)).then(|| caller.name());
    let Some((_, key)) = signing_keys(&host, signer)?.into_iter().find(|(owner, _)| *owner == caller) else {
        return Err(match host.authenticator().lacks_signing_key() {
            true => Problem::new_with_code(StatusCode::CONFLICT, "no_signing_key", NO_SIGNING_KEY),
            false => Problem::new(StatusCode::FORBIDDEN, "this token cannot sign links"),
        });
    };
    let expires_ms = host.fresh_time().await?.agreed_unix_ms() + ttl_ms;
    let signature = hex::encode(&link_mac(&key, &path, expires_ms).finalize().into_bytes());
    let signer = signer.map(|name| format!("&signer={name}")).unwrap_or_default();
    let file = file_url(&path).replacen(ROOT_URL, LINKS_URL, 1);
    Ok(Json(ShareLink {
        url: format!("{file}?expires_ms={expires_ms}{signer}&signature={signature}"),
        expires_ms,
    }))
}

pub(crate) async fn download(
    State(host): State<Host>,
    holder: Extension<BudgetHolder>,
    Path(url): Path<FileUrl>,
    Query(link): Query<LinkQuery>,
    method: Method,
    headers: HeaderMap,
) -> Result<Response, Problem> {
    let signer = verify(&host, &url.path(), &link).await?;
    host.authenticator().rate_limiter().admit(&signer, &[(host.name(), 1)])?;
    let response =
        file::get(State(host.clone()), Extension(signer.clone()), holder, Path(url), method, headers).await?;
    let revoked = async move { host.authenticator().until(|tokens| !tokens.still_knows(&signer)).await };
    let response = response.map(|body| interrupt_body(body, revoked, "the link's token was revoked"));
    // A cache must not answer after the link has expired.
    Ok(([(CACHE_CONTROL, "private, no-cache")], response).into_response())
}

/// Returns the caller who made the link.
async fn verify(host: &Host, path: &str, link: &LinkQuery) -> Result<Caller, Problem> {
    let refusal = |detail| Problem::new_with_code(StatusCode::FORBIDDEN, "invalid_link", detail);
    let signature = hex::decode(&link.signature).unwrap_or_default();
    let (signer, _) = signing_keys(host, link.signer.as_deref())?
        .into_iter()
        .find(|(_, key)| link_mac(key, path, link.expires_ms).verify_slice(&signature).is_ok())
        .ok_or_else(|| refusal("the link is damaged, or the token that made it is no longer valid"))?;
    signer.may(Right::Read, PermissionTarget::Service(host.name()))?;
    if host.cluster_time().await?.agreed_unix_ms() >= link.expires_ms {
        return Err(refusal("the link has expired"));
    }
    Ok(signer)
}

/// The valid keys of the token `signer`, each with its caller. There are two during a rotation.
fn signing_keys(host: &Host, signer: Option<&str>) -> Result<Vec<(Caller, String)>, proto::Error> {
    let Some(name) = signer else { return Ok(vec![(host.authenticator().identify(None)?, String::new())]) };
    let keys = host.authenticator().s3_keys(&format!("fl_{name}"))?;
    Ok(keys.into_iter().map(|(caller, key)| (caller, key.secret_access_key)).collect())
}

/// No text that S3 signs starts with this first line.
fn link_mac(key: &str, path: &str, expires_ms: u64) -> Hmac<Sha256> {
    let mac = Hmac::<Sha256>::new_from_slice(key.as_bytes()).expect("HMAC takes a key of any length");
    mac.chain_update(format!("flotilla share link 1\n{expires_ms}\n{path}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The signature is stable, because links outlive upgrades.
    #[test]
    fn golden_signature() {
        let signature = hex::encode(&link_mac("key", "docs/a", 7).finalize().into_bytes());
        assert_eq!(signature, "dc1b89b687e5d441ad4109c59f4526869a4d7e4c0ecdd5fa371ddfd2dc05e235");
    }
}
