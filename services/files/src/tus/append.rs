//! Appends a request's body to a tus upload.
//!
//! A long body is committed in parts, so a node that dies loses only its last seconds. A part commits only at the upload's
//! current end, which alone keeps concurrent requests from corrupting the file.
//!
//! A client that lost its connection resumes while its old request may still be alive, even on another node. A lock would
//! make the client wait for that request's timeout. Instead each `PATCH` overwrites the upload's *claim*, and a request that
//! finds another's claim before a commit gives up. Only a commit that is already in flight can still move the offset.

use super::headers::{ChecksumVerifier, UPLOAD_CHECKSUM, UPLOAD_LENGTH, UPLOAD_OFFSET, parse_number};
use super::upload::{TusUpload, UPLOAD_TTL};
use crate::request::{BodyReader, header_text};
use axum::body::Body;
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, StatusCode};
use axum::response::{IntoResponse, Response};
use client::Client;
use service_host::{Caller, Host, Problem};
use service_objects::{Error, Hashes, OBJECT_BYTES_MAX, ObjectWriter, Objects, Upload};
use std::time::Duration;
use tokio::time::{Instant, timeout_at};

const BODY_TYPE: &str = "application/offset+octet-stream";

/// How long received bytes stay uncommitted, once there are [`part_bytes_min`] of them.
const COMMIT_INTERVAL: Duration = Duration::from_secs(5);

/// The status of the checksum extension.
const CHECKSUM_MISMATCH: u16 = 460;

/// A request's mark as the newest writer of an upload.
pub(super) struct WriterClaim {
    client: Client,
    key: String,
    token: [u8; 16],
}

/// Why a part ended.
enum PartEnd {
    BodyEnded,
    CommitDue,
    Interrupted(Problem),
}

/// Answers `PATCH`.
pub(super) async fn patch(
    host: &Host,
    objects: &Objects,
    caller: &Caller,
    id: &str,
    headers: &HeaderMap,
    body: Body,
) -> Result<Response, Problem> {
    let mut upload = TusUpload::load(objects, caller, id).await?;
    if upload.is_final() {
        return Err(Problem::new(StatusCode::FORBIDDEN, "a final upload cannot be changed"));
    }
    let offset_before = upload.state.received;
    let written = write(host, objects, &mut upload.state, headers, body).await;
    // Also after a failure: a client whose offset is stale learns the full one next.
    let upload = upload.complete_if_full(objects).await?;
    Ok(match written {
        Ok(()) => (StatusCode::NO_CONTENT, upload.progress_headers()).into_response(),
        // A request that has stored something says how much.
        Err(problem) if upload.state.received > offset_before => {
            (upload.progress_headers(), with_retried_status(problem)).into_response()
        }
        Err(problem) => (upload.expiry_header(), with_retried_status(problem)).into_response(),
    })
}

/// tus-js-client gives up after a 429.
pub(super) fn with_retried_status(mut problem: Problem) -> Problem {
    if problem.status == StatusCode::TOO_MANY_REQUESTS {
        problem.status = StatusCode::SERVICE_UNAVAILABLE;
    }
    problem
}

pub(super) fn check_content_type(headers: &HeaderMap) -> Result<(), Problem> {
    match header_text(headers, &CONTENT_TYPE)?.is_some_and(|given| given.eq_ignore_ascii_case(BODY_TYPE)) {
        true => Ok(()),
        false => {
            Err(Problem::unsupported_media_type(format!("the bytes of an upload have the type {BODY_TYPE}")))
        }
    }
}

/// Appends `body` and keeps `upload` current. If the body is interrupted, its bytes so far stay, unless it has a checksum.
pub(super) async fn append(
    objects: &Objects,
    upload: &mut Upload,
    headers: &HeaderMap,
    mut body: BodyReader,
    claim: Option<&WriterClaim>,
) -> Result<(), Problem> {
    let mut verifier = header_text(headers, &UPLOAD_CHECKSUM)?.map(ChecksumVerifier::parse).transpose()?;
    loop {
        let mut writer = objects.stage(&upload.path, body.remaining_bytes(), Hashes::Md5).await?;
        let bytes_min =
            if verifier.is_some() { u64::MAX } else { part_bytes_min(upload.size, upload.received) };
        let end = receive_part(&mut body, &mut writer, verifier.as_mut(), bytes_min).await?;
        if let Some(verifier) = verifier.take() {
            match end {
                PartEnd::Interrupted(problem) => return Err(problem),
                _ if !verifier.matches() => return Err(checksum_mismatch()),
                _ => {}
            }
        }
        if writer.size() > 0 {
            let staged = writer.finish().await?;
            if let Some(claim) = claim {
                claim.check().await?;
            }
            *upload = objects.put_part_at(upload, upload.received, staged).await?;
        }
        match end {
            PartEnd::BodyEnded => return Ok(()),
            PartEnd::CommitDue => {}
            PartEnd::Interrupted(problem) => return Err(problem),
        }
    }
}

/// Checks a `PATCH` and applies it.
async fn write(
    host: &Host,
    objects: &Objects,
    upload: &mut Upload,
    headers: &HeaderMap,
    body: Body,
) -> Result<(), Problem> {
    check_content_type(headers)?;
    let offset = parse_number(headers, &UPLOAD_OFFSET)?;
    let offset = offset.ok_or_else(|| Problem::bad_request("the header upload-offset is missing"))?;
    let size = stated_size(upload, headers)?;
    // Before the offset is compared: if the old request has just moved it, that must not happen again.
    let claim = WriterClaim::take(host, upload).await?;
    *upload = objects.upload(upload.id).await?;
    if offset != upload.received {
        return Err(Error::OffsetMismatch { received: upload.received }.into());
    }
    let body = BodyReader::new(headers, body, size.unwrap_or(OBJECT_BYTES_MAX).saturating_sub(offset))?;
    append(objects, upload, headers, body, Some(&claim)).await?;
    // Last, because a request with a wrong checksum must change nothing.
    if let Some(size) = size.filter(|_| upload.size.is_none()) {
        *upload = objects.set_upload_size(upload, size).await?;
    }
    Ok(())
}

/// The upload's size, which a `PATCH` may state if it was deferred.
fn stated_size(upload: &Upload, headers: &HeaderMap) -> Result<Option<u64>, Problem> {
    match parse_number(headers, &UPLOAD_LENGTH)? {
        Some(size) if size > OBJECT_BYTES_MAX => Err(Error::TooLarge { limit: OBJECT_BYTES_MAX }.into()),
        Some(size) if size < upload.received || upload.size.is_some_and(|known| known != size) => {
            Err(Problem::bad_request("upload-length cannot change, and cannot be less than the offset"))
        }
        stated => Ok(stated.or(upload.size)),
    }
}

/// Copies the body to `writer` until it ends, or until a commit is due and `writer` has `bytes_min`.
async fn receive_part(
    body: &mut BodyReader,
    writer: &mut ObjectWriter,
    mut verifier: Option<&mut ChecksumVerifier>,
    bytes_min: u64,
) -> Result<PartEnd, Problem> {
    let due = Instant::now() + COMMIT_INTERVAL;
    loop {
        let next = match writer.size() >= bytes_min {
            // A timeout alone would not fire while the next bytes are always ready.
            true if Instant::now() >= due => return Ok(PartEnd::CommitDue),
            true => timeout_at(due, body.next()).await,
            false => Ok(body.next().await),
        };
        match next {
            Ok(Ok(Some(piece))) => {
                if let Some(verifier) = &mut verifier {
                    verifier.update(&piece);
                }
                writer.write(piece).await?;
            }
            Ok(Ok(None)) => return Ok(PartEnd::BodyEnded),
            Ok(Err(problem)) if problem.status == StatusCode::PAYLOAD_TOO_LARGE => return Err(problem),
            Ok(Err(problem)) => return Ok(PartEnd::Interrupted(problem)),
            Err(_) => return Ok(PartEnd::CommitDue),
        }
    }
}

/// The smallest part that a request commits on its own accord. Such parts use about half of an upload's 10,000 at most, which
/// leaves the rest for the ends of requests.
fn part_bytes_min(size: Option<u64>, offset: u64) -> u64 {
    size.map_or(offset / 500, |size| size / 5000).max(1 << 20)
}

fn checksum_mismatch() -> Problem {
    let status = StatusCode::from_u16(CHECKSUM_MISMATCH).expect("three digits are a status");
    Problem::new_with_code(
        status,
        "checksum_mismatch",
        "the body does not match upload-checksum and was discarded",
    )
}

impl WriterClaim {
    async fn take(host: &Host, upload: &Upload) -> Result<Self, Problem> {
        // No bucket is called `-`, so a token's scope for files does not cover this key of the service's space.
        let claim = Self { client: host.space(), key: format!("-/tus/{}", upload.id), token: rand::random() };
        claim.client.transaction().put_for(&claim.key, claim.token, UPLOAD_TTL).commit().await?;
        Ok(claim)
    }

    async fn check(&self) -> Result<(), Problem> {
        if self.client.get(&self.key).await?.is_none_or(|newest| newest.bytes[..] == self.token) {
            return Ok(());
        }
        Err(Problem::new_with_code(
            StatusCode::CONFLICT,
            "superseded",
            "a newer request continues this upload",
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_objects::PARTS_MAX;

    /// However slowly it arrives, the largest file does not run out of parts.
    #[test]
    fn periodic_commits_leave_parts_to_spare() {
        for size in [Some(OBJECT_BYTES_MAX), None] {
            let offsets =
                std::iter::successors(Some(0), |&offset| Some(offset + part_bytes_min(size, offset)));
            let parts = offsets.take_while(|&offset| offset < OBJECT_BYTES_MAX).count();
            assert!(parts < PARTS_MAX as usize * 6 / 10, "{size:?}: {parts}");
        }
    }
}
