//! Tests of the wire layouts and of hostile payloads.

use super::*;
use crate::codec::decode_string;
use crate::types::{CommittedLeaderId, LogEntryPayload, Membership, Payload, StoredMembership};
use proptest::prelude::*;

fn id(term: u64, index: u64) -> LogId {
    LogId::new(CommittedLeaderId::new(term), index)
}

fn bytes(put: impl FnOnce(&mut Vec<u8>)) -> Bytes {
    let mut into = Vec::new();
    put(&mut into);
    Bytes::from(into)
}

fn append() -> AppendEntriesRequest {
    AppendEntriesRequest {
        vote: Vote::new_committed(3, 1),
        prev_log_id: Some(id(2, 6)),
        leader_commit: Some(id(2, 5)),
        entries: vec![
            Entry { log_id: id(3, 7), payload: Payload::Blank },
            Entry { log_id: id(3, 8), payload: Payload::Normal(LogEntryPayload(Bytes::from_static(b"abc"))) },
        ],
    }
}

fn append_bytes(request: &AppendEntriesRequest) -> Bytes {
    bytes(|into| encode_append(into, 9, &AppendHeader::from_request(request), &request.entries))
}

/// The layouts on the wire do not drift.
#[test]
fn golden_bytes() {
    let one = AppendEntriesRequest { entries: append().entries[..1].to_vec(), ..append() };
    #[rustfmt::skip]
    let want: &[u8] = &[
        9, 0, 0, 0, 0, 0, 0, 0,
        3, 0, 0, 0, 0, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0, 0, 1,
        1, 2, 0, 0, 0, 0, 0, 0, 0, 6, 0, 0, 0, 0, 0, 0, 0,
        1, 2, 0, 0, 0, 0, 0, 0, 0, 5, 0, 0, 0, 0, 0, 0, 0,
        1, 0, 0, 0,
        3, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0,
    ];
    assert_eq!(&append_bytes(&one)[..], want);

    let appended = bytes(|into| {
        encode_append_reply(into, 2, &Err(AppendError::Conflict { log_id: id(1, 4), hint: None }))
    });
    assert_eq!(&appended[..], [2, 0, 0, 0, 0, 0, 0, 0, 1, 1, 0, 0, 0, 0, 0, 0, 0, 4, 0, 0, 0, 0, 0, 0, 0]);

    let mut vote = VoteRequest::new(Vote::new(2, 3), None);
    vote.leadership_transfer_from = Some(Vote::new_committed(1, 2));
    let vote = bytes(|into| encode_vote_request(into, &vote));
    assert_eq!(&vote[..], [2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1]);

    let request = bytes(|into| encode_service_request(into, 7, 258, &Bytes::from_static(b"b")));
    assert_eq!(&request[..], [7, 2, 1, 0, 0, b'b']);
}

/// Encoded messages round-trip.
#[test]
fn everything_comes_back() {
    let (sequence, read) = decode_append(append_bytes(&append())).unwrap();
    assert_eq!(
        (sequence, AppendHeader::from_request(&read), read.entries),
        (9, AppendHeader::from_request(&append()), append().entries)
    );

    let beat = decode_heartbeat(bytes(|into| encode_heartbeat(into, &AppendHeader::from_request(&append()))))
        .unwrap();
    assert_eq!(
        (AppendHeader::from_request(&beat), beat.entries.len()),
        (AppendHeader::from_request(&append()), 0)
    );

    let outcomes: [StreamAppendResult; 4] = [
        Ok(None),
        Ok(Some(id(1, 2))),
        Err(AppendError::Conflict { log_id: id(3, 4), hint: None }),
        Err(AppendError::HigherVote(Vote::new(5, 6))),
    ];
    for outcome in outcomes {
        assert_eq!(
            decode_append_result(bytes(|into| encode_append_result(into, &outcome))),
            Ok(outcome.clone())
        );
        assert_eq!(
            decode_append_reply(bytes(|into| encode_append_reply(into, 1, &outcome))),
            Ok((1, outcome))
        );
    }

    let response = VoteResponse::new(Vote::new(1, 2), Some(id(3, 4)), true);
    assert_eq!(decode_vote_response(bytes(|into| encode_vote_response(into, &response))), Ok(response));

    let transfer = TransferLeaderRequest::new(Vote::new_committed(1, 2), 3, Some(id(4, 5)));
    assert_eq!(decode_transfer_request(bytes(|into| encode_transfer_request(into, &transfer))), Ok(transfer));

    let answers: [TransferLeaderResponse; 3] = [
        Ok(()),
        Err(TransferLeaderError::VoteChanged { expected: Vote::new(1, 2), actual: Vote::new(3, 4) }),
        Err(TransferLeaderError::LogNotFlushed { expected: Some(id(1, 2)), actual: None }),
    ];
    for answer in answers {
        assert_eq!(
            decode_transfer_response(bytes(|into| encode_transfer_response(into, &answer))),
            Ok(answer)
        );
    }

    let meta = SnapshotMeta { last_log_id: Some(id(1, 2)), ..SnapshotMeta::default() };
    let leader = Vote::new_committed(1, 2);
    let begin = bytes(|into| encode_snapshot_begin(into, &leader, &meta));
    let point = SnapshotResumePoint { transfer: 258, first_piece: 3 };
    let resume = bytes(|into| encode_snapshot_resume(into, point, &leader, &meta));
    assert_eq!(resume[..16], [2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0]);
    assert_eq!(resume.slice(16..), begin);
    assert_eq!(decode_snapshot_resume(resume), Ok((point, leader, meta.clone())));
    assert_eq!(decode_snapshot_begin(begin), Ok((leader, meta)));
}

/// Requests that no leader sends, but that openraft would trust, are rejected: entries with a gap or decreasing terms, and a
/// log with a later term than its leader's.
#[test]
fn logs_out_of_order_are_refused() {
    let refused = |change: fn(&mut AppendEntriesRequest)| {
        let mut request = append();
        change(&mut request);
        decode_append(append_bytes(&request)).unwrap_err().why
    };
    assert_eq!(refused(|append| append.entries[1].log_id = id(3, 9)), "entries are not consecutive");
    assert_eq!(refused(|append| append.entries[1].log_id = id(2, 8)), "the entries' terms fall");
    assert_eq!(refused(|append| append.prev_log_id = Some(id(4, 6))), "the entries' terms fall");
    let later = "the log is of a later term than its leader";
    assert_eq!(refused(|append| append.entries[1].log_id = id(4, 8)), later);
    let candidate = "the leader was not elected";
    assert_eq!(refused(|append| append.vote = Vote::new(3, 1)), candidate);
    let beat = AppendHeader { vote: Vote::new(3, 1), ..AppendHeader::from_request(&append()) };
    assert_eq!(decode_heartbeat(bytes(|into| encode_heartbeat(into, &beat))).unwrap_err().why, candidate);
    let beat = AppendHeader { vote: Vote::new_committed(1, 1), ..AppendHeader::from_request(&append()) };
    assert_eq!(decode_heartbeat(bytes(|into| encode_heartbeat(into, &beat))).unwrap_err().why, later);
}

/// So is a snapshot that its leader cannot have.
#[test]
fn impossible_snapshots_are_refused() {
    let refused = |vote: Vote, members: LogId| {
        let last_membership = StoredMembership::new(Some(members), Membership::default());
        let meta = SnapshotMeta { last_log_id: Some(id(3, 7)), last_membership };
        decode_snapshot_begin(bytes(|into| encode_snapshot_begin(into, &vote, &meta))).err().map(|e| e.why)
    };
    assert_eq!(refused(Vote::new_committed(3, 1), id(3, 7)), None);
    assert_eq!(refused(Vote::new(3, 1), id(3, 7)), Some("the leader was not elected"));
    assert_eq!(
        refused(Vote::new_committed(2, 1), id(2, 1)),
        Some("the log is of a later term than its leader")
    );
    assert_eq!(
        refused(Vote::new_committed(3, 1), id(3, 8)),
        Some("its membership is newer than its last entry")
    );
}

/// A count of entries that are not there reserves nothing to speak of.
#[test]
fn a_count_without_entries_costs_nothing() {
    let none = AppendEntriesRequest { entries: Vec::new(), ..append() };
    let mut payload = append_bytes(&none).to_vec();
    let count_at = payload.len() - 4;
    payload[count_at..].fill(0xff);
    let payload = Bytes::from(payload);
    let mut is_refused = false;
    let held = allocation_counter::measure(|| is_refused = decode_append(payload.clone()).is_err()).bytes_max;
    assert!(is_refused && held <= 1_000, "{held} bytes were held for {}", payload.len());
}

/// A text that is too long is cut between characters.
#[test]
fn long_texts_are_cut() {
    let mut read = bytes(|into| encode_truncated_text(into, &"ü".repeat(1_000)));
    assert_eq!(decode_string(&mut read, "text").unwrap(), "ü".repeat(TEXT_BYTES_MAX / 2));
}

proptest! {
    /// Hostile payloads are refused or read back to the same bytes; never a panic.
    #[test]
    fn arbitrary_bytes(payload in proptest::collection::vec(0u8..4, 0..120)) {
        let payload = Bytes::from(payload);
        if let Ok((sequence, request)) = decode_append(payload.clone()) {
            let head = AppendHeader::from_request(&request);
            prop_assert_eq!(bytes(|into| encode_append(into, sequence, &head, &request.entries)), payload.clone());
        }
        if let Ok(outcome) = decode_append_result(payload.clone()) {
            prop_assert_eq!(bytes(|into| encode_append_result(into, &outcome)), payload.clone());
        }
        if let Ok(request) = decode_vote_request(payload.clone()) {
            prop_assert_eq!(bytes(|into| encode_vote_request(into, &request)), payload.clone());
        }
        if let Ok(request) = decode_transfer_request(payload.clone()) {
            prop_assert_eq!(bytes(|into| encode_transfer_request(into, &request)), payload.clone());
        }
        if let Ok((vote, meta)) = decode_snapshot_begin(payload.clone()) {
            prop_assert_eq!(bytes(|into| encode_snapshot_begin(into, &vote, &meta)), payload);
        }
    }

    /// Every cut of an append is refused.
    #[test]
    fn a_cut_append_is_refused(at in 0usize..1000) {
        let whole = append_bytes(&append());
        prop_assert!(decode_append(whole.slice(..at % whole.len())).is_err());
    }
}
