//! Who a client is: its token admits it to the port, and its digests give it the rights of ACLs.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use proto::Error;
use service_host::ConnectionAuth;
use sha1::{Digest, Sha1};
use trees::znodes::{ACL_BYTES_MAX, AclEntry, Credentials, ZnodeError};

/// Every write carries all of a connection's digests.
const DIGESTS_MAX: usize = 32;
const USER_BYTES_MAX: usize = 256;

/// What ZooKeeper shows of a digest to those who may not set the ACL.
pub(crate) const MASKED_DIGEST: &str = "x";

/// Handles `auth`; false if the credential is refused, which clients take as final.
///
/// # Errors
/// If this node cannot check tokens yet.
pub(crate) fn authenticate(
    (auth, credentials): (&ConnectionAuth, &mut Credentials),
    scheme: &str,
    credential: &[u8],
    super_digest: Option<&str>,
) -> Result<bool, Error> {
    let text = String::from_utf8_lossy(credential);
    let (user, password) = text.split_once(':').unwrap_or((&text, ""));
    let token = match scheme {
        "token" => Some(&text[..]),
        // Many programs can send nothing but a digest.
        "digest" => Some(password).filter(|password| password.parse::<access::Token>().is_ok()),
        _ => return Ok(false),
    };
    match token.map(|token| auth.show(token)) {
        Some(Err(error)) if error.code.class().is_access_denied() => return Ok(false),
        Some(Err(error)) => return Err(error),
        Some(Ok(())) | None => {}
    }
    let id = format!("{user}:{}", STANDARD.encode(Sha1::digest(text.as_bytes())));
    if scheme == "digest" && !credentials.digests.contains(&id) {
        if credentials.digests.len() == DIGESTS_MAX || user.len() > USER_BYTES_MAX {
            return Ok(false);
        }
        credentials.is_super |= super_digest == Some(&id);
        credentials.digests.push(id);
    }
    Ok(true)
}

/// Checks an ACL from a client, drops its duplicates, and replaces the scheme `auth` by the client's digests.
pub(crate) fn resolve_acl(acl: &[AclEntry], credentials: &Credentials) -> Result<Vec<AclEntry>, ZnodeError> {
    let fits = |acl: &[AclEntry]| !acl.is_empty() && AclEntry::size_bytes(acl) <= ACL_BYTES_MAX;
    if !fits(acl) {
        return Err(ZnodeError::InvalidAcl);
    }
    let mut resolved = Vec::with_capacity(acl.len());
    for (_, entry) in acl.iter().enumerate().filter(|(index, entry)| !acl[..*index].contains(entry)) {
        let as_digest = |id: &String| AclEntry {
            permissions: entry.permissions,
            scheme: "digest".into(),
            id: id.clone(),
        };
        match &entry.scheme[..] {
            "auth" if !credentials.digests.is_empty() => {
                resolved.extend(credentials.digests.iter().map(as_digest))
            }
            "digest" if is_digest_id(&entry.id) => resolved.push(entry.clone()),
            _ if entry.is_for_anyone() => resolved.push(entry.clone()),
            _ => return Err(ZnodeError::InvalidAcl),
        }
    }
    if fits(&resolved) { Ok(resolved) } else { Err(ZnodeError::InvalidAcl) }
}

/// A stored ACL as clients see it. A digest could be cracked, so only those who may set the ACL get it.
pub(crate) fn display_acl(stored: &[AclEntry], shows_digests: bool) -> Vec<AclEntry> {
    let display = |entry: &AclEntry| match entry.id.split_once(':') {
        Some((user, _)) if entry.scheme == "digest" && !shows_digests => {
            AclEntry { id: format!("{user}:{MASKED_DIGEST}"), ..entry.clone() }
        }
        _ => entry.clone(),
    };
    if stored.is_empty() { vec![AclEntry::open()] } else { stored.iter().map(display).collect() }
}

/// Whether it is a user and a digest. Java's `split` drops empty parts at the end.
pub(crate) fn is_digest_id(id: &str) -> bool {
    id.trim_end_matches(':').split(':').count() == 2
}
