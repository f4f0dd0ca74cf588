//! Hashes passwords with bcrypt, as etcd does, on a bounded number of blocking threads.

use crate::status::{GrpcCode, Status};
use access::etcd::PasswordVerifier;
use base64::prelude::{BASE64_STANDARD, Engine};
use bcrypt::HashParts;
use service_host::Host;
use std::ops::RangeInclusive;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::timeout;

/// etcd's default.
const COST: u32 = 10;

/// The costs of hashes that clients bring. The highest takes about a second for each login.
const ACCEPTED_COSTS: RangeInclusive<u32> = 4..=14;

/// bcrypt ignores the rest.
const HASHED_BYTES_MAX: usize = 72;

const HASHING_THREADS_MAX: usize = 2;
const QUEUE_TIME_MAX: Duration = Duration::from_secs(5);

pub(super) const TOO_MANY_LOGINS: Status =
    Status::fixed(GrpcCode::Unavailable, "flotilla: too many passwords wait to be checked");
const BAD_HASH: Status = Status::fixed(
    GrpcCode::InvalidArgument,
    "flotilla: hashedPassword must be a bcrypt hash with a cost from 4 to 14, in base64",
);

static HASHING_THREADS: Semaphore = Semaphore::const_new(HASHING_THREADS_MAX);

/// From `hashed_password` unless that is empty.
pub(crate) async fn new_verifier(password: &str, hashed_password: &str) -> Result<PasswordVerifier, Status> {
    let hash = match hashed_password {
        "" => hash(password, COST, rand::random()).await?,
        encoded => parse_hash(encoded).ok_or(BAD_HASH)?,
    };
    Ok(PasswordVerifier::new(hash.get_cost(), hash.get_salt_raw(), &to_text(&hash), rand::random()))
}

/// What etcd itself would store.
pub(crate) async fn hash_for_etcd(password: &str) -> Result<String, Status> {
    Ok(to_text(&hash(password, COST, rand::random()).await?))
}

/// The user's login token, if the password is right.
pub(super) async fn log_in(
    user: &str,
    password: &str,
    verifier: &PasswordVerifier,
    host: &Host,
) -> Result<String, Status> {
    let hash = hash(password, verifier.bcrypt_cost, verifier.bcrypt_salt).await?;
    verifier.issue_token(user, &to_text(&hash), host.majority_time_ms()).ok_or(Status::AUTH_FAILED)
}

/// Stored verifiers depend on this form.
fn to_text(hash: &HashParts) -> String {
    hash.format_for_version(bcrypt::Version::TwoB)
}

pub(crate) fn parse_hash(encoded: &str) -> Option<HashParts> {
    let hash: HashParts = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?.parse().ok()?;
    ACCEPTED_COSTS.contains(&hash.get_cost()).then_some(hash)
}

async fn hash(password: &str, cost: u32, salt: [u8; 16]) -> Result<HashParts, Status> {
    let permit = timeout(QUEUE_TIME_MAX, HASHING_THREADS.acquire()).await.map_err(|_| TOO_MANY_LOGINS)?;
    let password = Vec::from_iter(password.bytes().take(HASHED_BYTES_MAX));
    let hashing = common::task::spawn_blocking(move || {
        // The thread keeps it, even if its client leaves.
        let _permit = permit;
        bcrypt::hash_with_salt(password, cost, salt).map_err(|_| BAD_HASH)
    });
    hashing.await.map_err(|_| Status::CANCELLED)?
}
