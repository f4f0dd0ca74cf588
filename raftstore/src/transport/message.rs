//! The payloads of frames. Layouts by kind (see [`super::frame::Kind`]):
//!
//! ```text
//! append         sequence u64 · vote · log id? (before the entries) · log id? (commit) · count u32 · entries
//! appended       sequence u64 · outcome
//! heartbeat      vote · log id? · log id?                          answered by an outcome
//! outcome        0 log id? (matching) | 1 log id (conflict) | 2 vote (higher)
//! vote, pre-vote vote · log id? (last) · transfer u8               answered by: vote · granted u8 · log id? (last)
//! transfer       vote · to u64 · log id? (last)                    answered by: 0 | 1 vote vote | 2 log id? log id?
//! snapshot begin vote · meta    piece: the bytes    end: pieces u64    progress: bytes u64    answered by: vote
//! resume         transfer u64 · first piece u64 · vote · meta      in place of begin
//! request        service u8 · deadline in ms u32 · body            answered by: body
//! failed, end    code u8 · text
//! ```
//!
//! Log ids, votes, entries and metas are laid out in [`crate::codec`]; `?` marks a leading byte 0 or 1.

use crate::codec::{
    DecodeError, DecodeResult, ENTRY_OVERHEAD, decode_entry, decode_log_id, decode_option,
    decode_snapshot_meta, decode_vote, encode_entry, encode_log_id, encode_option, encode_snapshot_meta,
    encode_vote, expect_end, take_u8, take_u32, take_u64,
};
use crate::types::{
    AppendEntriesRequest, CommittedLeaderId, Entry, LogId, SnapshotMeta, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, Vote, VoteRequest, VoteResponse,
};
use bytes::{BufMut, Bytes};
use openraft::raft::{AppendError, TransferLeaderError};

/// The bytes of an append beyond its entries, at most.
pub(crate) const APPEND_OVERHEAD: usize = 8 + 17 + 17 + 17 + 4;

/// Texts are for people to read, and are truncated to this length.
const TEXT_BYTES_MAX: usize = 1_000;

/// An append's fields other than its entries and its sequence in the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AppendHeader {
    pub(crate) vote: Vote,
    pub(crate) prev_log_id: Option<LogId>,
    pub(crate) leader_commit: Option<LogId>,
}

impl AppendHeader {
    pub(crate) fn from_request(request: &AppendEntriesRequest) -> Self {
        Self { vote: request.vote, prev_log_id: request.prev_log_id, leader_commit: request.leader_commit }
    }

    fn encode(&self, into: &mut Vec<u8>) {
        encode_vote(into, &self.vote);
        encode_optional_log_id(into, self.prev_log_id.as_ref());
        encode_optional_log_id(into, self.leader_commit.as_ref());
    }

    fn decode_append_header(from: &mut Bytes) -> DecodeResult<Self> {
        let vote = decode_vote(from)?;
        let prev_log_id = decode_optional_log_id(from)?;
        Ok(Self { vote, prev_log_id, leader_commit: decode_optional_log_id(from)? })
    }
}

fn encode_optional_log_id(into: &mut Vec<u8>, id: Option<&LogId>) {
    encode_option(into, id, encode_log_id);
}

fn decode_optional_log_id(from: &mut Bytes) -> DecodeResult<Option<LogId>> {
    decode_option(from, "log id", decode_log_id)
}

/// Truncates at a character boundary within the length limit.
pub(crate) fn encode_truncated_text(into: &mut Vec<u8>, text: &str) {
    let end = text.floor_char_boundary(TEXT_BYTES_MAX);
    into.put_u16_le(u16::try_from(end).expect("texts are cut far below 64 KiB"));
    into.put_slice(&text.as_bytes()[..end]);
}

fn decode_flag(from: &mut Bytes, what: &'static str) -> DecodeResult<bool> {
    match take_u8(from, what)? {
        0 => Ok(false),
        1 => Ok(true),
        _ => Err(DecodeError { what, why: "flag is neither 0 nor 1" }),
    }
}

pub(crate) fn encode_append(into: &mut Vec<u8>, sequence: u64, head: &AppendHeader, entries: &[Entry]) {
    into.put_u64_le(sequence);
    head.encode(into);
    into.put_u32_le(
        u32::try_from(entries.len()).expect("an append is bounded in bytes far below 4 Gi entries"),
    );
    entries.iter().for_each(|entry| encode_entry(into, entry));
}

pub(crate) fn decode_append(mut from: Bytes) -> DecodeResult<(u64, AppendEntriesRequest)> {
    let from = &mut from;
    let sequence = take_u64(from, "append")?;
    let AppendHeader { vote, prev_log_id, leader_commit } = AppendHeader::decode_append_header(from)?;
    let count = take_u32(from, "append")? as usize;
    let mut entries = Vec::with_capacity(count.min(from.len() / ENTRY_OVERHEAD));
    for _ in 0..count {
        entries.push(decode_entry(from)?);
    }
    check_entry_order(prev_log_id, &entries)?;
    check_leader_vote("append", &vote, entries.last().map(|entry| entry.log_id).or(prev_log_id))?;
    expect_end(from, "append", (sequence, AppendEntriesRequest { vote, prev_log_id, entries, leader_commit }))
}

/// openraft assumes that entries are in order, so this checks it.
fn check_entry_order(before: Option<LogId>, entries: &[Entry]) -> DecodeResult<()> {
    let mut next = before.map_or(0, |id| id.index().saturating_add(1));
    let mut last = before;
    for entry in entries {
        if entry.log_id.index() != next {
            return Err(DecodeError { what: "append", why: "entries are not consecutive" });
        }
        if last >= Some(entry.log_id) {
            return Err(DecodeError { what: "append", why: "the entries' terms fall" });
        }
        (next, last) = (next.saturating_add(1), Some(entry.log_id));
    }
    Ok(())
}

/// openraft also assumes that the leader was elected, and that its log holds nothing of a later term than its own.
fn check_leader_vote(what: &'static str, vote: &Vote, last: Option<LogId>) -> DecodeResult<()> {
    if !vote.is_committed() {
        return Err(DecodeError { what, why: "the leader was not elected" });
    }
    if last.is_some_and(|last| *last.committed_leader_id() > CommittedLeaderId::new(vote.leader_id().term)) {
        return Err(DecodeError { what, why: "the log is of a later term than its leader" });
    }
    Ok(())
}

pub(crate) fn encode_heartbeat(into: &mut Vec<u8>, head: &AppendHeader) {
    head.encode(into);
}

pub(crate) fn decode_heartbeat(mut from: Bytes) -> DecodeResult<AppendEntriesRequest> {
    let AppendHeader { vote, prev_log_id, leader_commit } = AppendHeader::decode_append_header(&mut from)?;
    check_leader_vote("heartbeat", &vote, prev_log_id)?;
    expect_end(
        &from,
        "heartbeat",
        AppendEntriesRequest { vote, prev_log_id, entries: Vec::new(), leader_commit },
    )
}

pub(crate) fn encode_append_result(into: &mut Vec<u8>, outcome: &StreamAppendResult) {
    match outcome {
        Ok(matching) => {
            into.put_u8(0);
            encode_optional_log_id(into, matching.as_ref());
        }
        Err(AppendError::Conflict { log_id: id, .. }) => {
            into.put_u8(1);
            encode_log_id(into, id);
        }
        Err(AppendError::HigherVote(vote)) => {
            into.put_u8(2);
            encode_vote(into, vote);
        }
    }
}

pub(crate) fn decode_append_result(mut from: Bytes) -> DecodeResult<StreamAppendResult> {
    let outcome = match take_u8(&mut from, "outcome")? {
        0 => Ok(decode_optional_log_id(&mut from)?),
        1 => Err(AppendError::Conflict { log_id: decode_log_id(&mut from)?, hint: None }),
        2 => Err(AppendError::HigherVote(decode_vote(&mut from)?)),
        _ => return Err(DecodeError { what: "outcome", why: "unknown kind" }),
    };
    expect_end(&from, "outcome", outcome)
}

pub(crate) fn encode_append_reply(into: &mut Vec<u8>, sequence: u64, outcome: &StreamAppendResult) {
    into.put_u64_le(sequence);
    encode_append_result(into, outcome);
}

pub(crate) fn decode_append_reply(mut from: Bytes) -> DecodeResult<(u64, StreamAppendResult)> {
    let sequence = take_u64(&mut from, "appended")?;
    Ok((sequence, decode_append_result(from)?))
}

pub(crate) fn encode_vote_request(into: &mut Vec<u8>, request: &VoteRequest) {
    encode_vote(into, &request.vote);
    encode_optional_log_id(into, request.last_log_id.as_ref());
    into.put_u8(u8::from(request.leadership_transfer_from.is_some()));
}

/// A transfer comes from the one leader of the term before. The wire does not name its node, so the replica fills that in.
pub(crate) fn decode_vote_request(mut from: Bytes) -> DecodeResult<VoteRequest> {
    let mut request = VoteRequest::new(decode_vote(&mut from)?, decode_optional_log_id(&mut from)?);
    let predecessor = Vote::new_committed(request.vote.leader_id().term.saturating_sub(1), 0);
    request.leadership_transfer_from = decode_flag(&mut from, "vote request")?.then_some(predecessor);
    expect_end(&from, "vote request", request)
}

pub(crate) fn encode_vote_response(into: &mut Vec<u8>, response: &VoteResponse) {
    encode_vote(into, &response.vote);
    into.put_u8(u8::from(response.vote_granted));
    encode_optional_log_id(into, response.last_log_id.as_ref());
}

pub(crate) fn decode_vote_response(mut from: Bytes) -> DecodeResult<VoteResponse> {
    let vote = decode_vote(&mut from)?;
    let granted = decode_flag(&mut from, "vote response")?;
    let response = VoteResponse::new(vote, decode_optional_log_id(&mut from)?, granted);
    expect_end(&from, "vote response", response)
}

pub(crate) fn encode_transfer_request(into: &mut Vec<u8>, request: &TransferLeaderRequest) {
    encode_vote(into, request.from_leader());
    into.put_u64_le(*request.to_node_id());
    encode_optional_log_id(into, request.last_log_id());
}

pub(crate) fn decode_transfer_request(mut from: Bytes) -> DecodeResult<TransferLeaderRequest> {
    let vote = decode_vote(&mut from)?;
    let to = take_u64(&mut from, "transfer")?;
    let request = TransferLeaderRequest::new(vote, to, decode_optional_log_id(&mut from)?);
    expect_end(&from, "transfer", request)
}

pub(crate) fn encode_transfer_response(into: &mut Vec<u8>, response: &TransferLeaderResponse) {
    match response {
        Ok(()) => into.put_u8(0),
        Err(TransferLeaderError::VoteChanged { expected, actual }) => {
            into.put_u8(1);
            encode_vote(into, expected);
            encode_vote(into, actual);
        }
        Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
            into.put_u8(2);
            encode_optional_log_id(into, expected.as_ref());
            encode_optional_log_id(into, actual.as_ref());
        }
    }
}

pub(crate) fn decode_transfer_response(mut from: Bytes) -> DecodeResult<TransferLeaderResponse> {
    let response = match take_u8(&mut from, "transfer response")? {
        0 => Ok(()),
        1 => {
            let expected = decode_vote(&mut from)?;
            Err(TransferLeaderError::VoteChanged { expected, actual: decode_vote(&mut from)? })
        }
        2 => {
            let expected = decode_optional_log_id(&mut from)?;
            Err(TransferLeaderError::LogNotFlushed { expected, actual: decode_optional_log_id(&mut from)? })
        }
        _ => return Err(DecodeError { what: "transfer response", why: "unknown kind" }),
    };
    expect_end(&from, "transfer response", response)
}

pub(crate) fn encode_snapshot_begin(into: &mut Vec<u8>, vote: &Vote, meta: &SnapshotMeta) {
    encode_vote(into, vote);
    encode_snapshot_meta(into, meta);
}

pub(crate) fn decode_snapshot_begin(mut from: Bytes) -> DecodeResult<(Vote, SnapshotMeta)> {
    let vote = decode_vote(&mut from)?;
    let meta = decode_snapshot_meta(&mut from)?;
    check_leader_vote("snapshot begin", &vote, meta.last_log_id)?;
    if *meta.last_membership.log_id() > meta.last_log_id {
        return Err(DecodeError {
            what: "snapshot begin",
            why: "its membership is newer than its last entry",
        });
    }
    expect_end(&from, "snapshot begin", (vote, meta))
}

/// Where a stream continues a snapshot transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct SnapshotResumePoint {
    /// Drawn at random for each transfer: two snapshots of the same entries may differ in their chunks.
    pub(crate) transfer: u64,
    /// How many chunks precede the stream's first; 0 begins the transfer.
    pub(crate) first_piece: u64,
}

pub(crate) fn encode_snapshot_resume(
    into: &mut Vec<u8>,
    point: SnapshotResumePoint,
    vote: &Vote,
    meta: &SnapshotMeta,
) {
    into.put_u64_le(point.transfer);
    into.put_u64_le(point.first_piece);
    encode_snapshot_begin(into, vote, meta);
}

pub(crate) fn decode_snapshot_resume(
    mut from: Bytes,
) -> DecodeResult<(SnapshotResumePoint, Vote, SnapshotMeta)> {
    let what = "snapshot resume";
    let point =
        SnapshotResumePoint { transfer: take_u64(&mut from, what)?, first_piece: take_u64(&mut from, what)? };
    let (vote, meta) = decode_snapshot_begin(from)?;
    Ok((point, vote, meta))
}

/// Decodes a single number: the chunks sent, or the bytes received.
pub(crate) fn decode_progress_counter(mut from: Bytes) -> DecodeResult<u64> {
    let count = take_u64(&mut from, "count")?;
    expect_end(&from, "count", count)
}

/// Decodes a single vote: the reply to a snapshot.
pub(crate) fn decode_vote_payload(mut from: Bytes) -> DecodeResult<Vote> {
    let vote = decode_vote(&mut from)?;
    expect_end(&from, "vote", vote)
}

/// The bytes of a request before its body.
pub(super) const REQUEST_OVERHEAD: usize = 1 + 4;

pub(crate) fn encode_service_request(into: &mut Vec<u8>, service: u8, deadline_ms: u32, body: &Bytes) {
    into.put_u8(service);
    into.put_u32_le(deadline_ms);
    into.put_slice(body);
}

pub(crate) fn decode_request(mut from: Bytes) -> DecodeResult<(u8, u32, Bytes)> {
    let service = take_u8(&mut from, "request")?;
    let deadline_ms = take_u32(&mut from, "request")?;
    Ok((service, deadline_ms, from))
}

#[cfg(test)]
mod tests;
