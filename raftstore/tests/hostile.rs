//! Hostile bytes on both inputs: the wire, where a peer may send anything, and the disk, which may contain anything. A node
//! replies, rejects the input or stops with the reason; it never panics, and holds no more memory than it is sent.

use damage::damaged;
use memory::Bound;
use proptest::prelude::*;
use raftstore::fuzzing::disk::{self, Outcome};
use raftstore::fuzzing::wire;
use std::sync::Once;
use test_support::{damage, memory, panics};

/// The base memory use of a node with one group, and its use per byte received or read from disk.
const BOUND: Bound = Bound { own: 8 << 20, each: 64 };

fn bounded<T>(input: &[u8], work: impl FnOnce(&[u8]) -> T) -> T {
    // Exclude the process's one-time allocations, which the input does not cause.
    static FIRST: Once = Once::new();
    FIRST.call_once(|| drop((wire::talk(&[]), disk::start(&[]))));
    BOUND.hold(input, || panics::none_in(|| work(input)))
}

/// The kind of the frame by which a node welcomes a peer.
const WELCOME: u8 = 2;

/// Samples get past the greeting, each is answered, and frames reach the replica that they are addressed to.
#[test]
fn samples_are_understood() {
    const FAILED: u8 = 81;
    for (number, sample) in wire::samples().into_iter().enumerate() {
        let received = bounded(&sample, wire::talk);
        assert_eq!(received.get(9), Some(&WELCOME), "sample {number}: {received:?}");
        let mut kinds = Vec::new();
        let mut rest = &received[..];
        while let Some((length, _)) = rest.split_first_chunk::<4>() {
            kinds.push(rest[9]);
            rest = &rest[4 + u32::from_le_bytes(*length) as usize..];
        }
        println!("sample {number} is answered by {kinds:?}");
        assert!(kinds.len() > 1 || number == 5, "sample {number} is not answered");
        // Of calls, one asks for what is not there; of a snapshot, the replica need not have any use.
        let may_fail = number == 3 || number == 4;
        assert!(may_fail || !kinds.contains(&FAILED), "sample {number} is not understood: {kinds:?}");
    }
}

/// A later leader's message that describes an impossible log is rejected with the reason and never reaches openraft, which
/// would panic. Found by fuzzing with corrupt messages.
#[test]
fn impossible_logs_are_refused() {
    // The offsets are those of a sample's terms: of its vote, of the previous entry and of its entries, or of the snapshot's
    // last entry.
    let changed = |sample: usize, changes: &[(usize, u8)]| {
        let mut input = wire::samples().swap_remove(sample);
        changes.iter().for_each(|(at, byte)| input[*at] = *byte);
        String::from_utf8_lossy(&bounded(&input, wire::talk)).into_owned()
    };
    let contradicts = "contradicts what was committed";
    let append = changed(0, &[(14, 3), (52, 2), (73, 2), (98, 2)]);
    assert!(append.contains(contradicts), "{append}");
    let heartbeat = changed(2, &[(6, 3), (23, 2)]);
    assert!(heartbeat.contains(contradicts), "{heartbeat}");
    let snapshot = changed(3, &[(23, 2), (31, 0)]);
    assert!(snapshot.contains(contradicts), "{snapshot}");
    let beyond = changed(3, &[(24, 7)]);
    let untouched = changed(3, &[]);
    assert!(beyond.len() < untouched.len(), "{beyond} is said where {untouched} would be");
}

/// A heartbeat of a leader that was never elected is refused: openraft asserts that there is none. Found by the fuzzer.
#[test]
fn candidates_do_not_lead() {
    let input = [4, 32, 0, 0, 71, 0, 0, 0, 0, 0, 91, 0, 0, 122, 0, 0, 33, 1, 0, 0, 0, 0, 0, 0];
    bounded(&input, wire::talk);
}

/// The disk as it was left starts, with all that was written.
#[test]
fn the_whole_disk_starts() {
    assert_eq!(bounded(&[], disk::start), Outcome::Serves(40 * 60));
}

/// The kind of change that replaces a byte and updates the checksum.
const REPLACE_AND_SEAL: u8 = 0xff;

/// Moves the last entry to term 2. Only the record with its commit mark follows it.
fn raise_last_term() -> [u8; 5] {
    const TERM_OFFSET: u8 = 60;
    [disk::last_record_place() - 1, REPLACE_AND_SEAL, TERM_OFFSET, 0, 2]
}

/// An entry that was committed and is of another term now, under a checksum that fits, is refused: found by the
/// fuzzer.
#[test]
fn committed_entries_of_another_term_are_refused() {
    let outcome = bounded(&raise_last_term(), disk::start);
    assert!(matches!(&outcome, Outcome::Refuses(why) if why.contains("in the log")), "{outcome:?}");
}

/// A last entry of a later term than the vote, under a checksum that fits, is refused.
#[test]
fn entries_beyond_the_vote_are_refused() {
    const COMMIT_INDEX_OFFSET: u8 = 39;
    let lower_commit_mark = [disk::last_record_place(), REPLACE_AND_SEAL, COMMIT_INDEX_OFFSET, 0, 1];
    let outcome = bounded(&[raise_last_term(), lower_commit_mark].concat(), disk::start);
    assert!(matches!(&outcome, Outcome::Refuses(why) if why.contains("the vote of")), "{outcome:?}");
}

/// A length that nothing follows costs no more than any other frame, on any lane once it was greeted and
/// before any greeting: neither one that is within the lane's bound nor one beyond it.
#[test]
fn lengths_without_bytes_cost_nothing() {
    const CLAIMS: [u32; 5] = [60 << 10, 3 << 20, 7 << 20, 100 << 20, u32::MAX];
    for lane in 0..=*wire::LANES.end() {
        for claim in CLAIMS {
            let input = [&[wire::RAW | lane][..], &claim.to_le_bytes()].concat();
            let received = bounded(&input, wire::talk);
            let is_welcome = received.get(9) == Some(&WELCOME);
            assert_eq!(is_welcome, wire::LANES.contains(&lane), "lane {lane}, {claim} bytes: {received:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..ProptestConfig::default() })]

    /// A peer that sends any bytes, greeted or not, is answered or sent away.
    #[test]
    fn arbitrary_talk(
        lane in 0..=5_u8,
        raw in prop::sample::select(vec![0, wire::RAW]),
        input in prop::collection::vec(any::<u8>(), 0..300),
    ) {
        let input = [&[lane | raw][..], &input].concat();
        bounded(&input, wire::talk);
    }

    /// So is one that sends well sealed frames of every kind whose payloads make no sense.
    #[test]
    fn arbitrary_frames(
        lane in wire::LANES,
        frames in prop::collection::vec(
            (prop::sample::select(vec![1, 4, 16, 18, 32, 33, 34, 35, 48, 49, 50, 52, 64, 80, 99_u8]), 0..12_u8,
             prop::collection::vec(0..4_u8, 0..120)),
            0..6,
        ),
    ) {
        let mut input = vec![lane];
        for (kind, target, payload) in frames {
            input.extend([kind, target, u8::try_from(payload.len()).unwrap_or(0), 0]);
            input.extend(payload);
        }
        bounded(&input, wire::talk);
    }

    /// The same for a peer that sends a valid message with bytes replaced, truncated or appended.
    #[test]
    fn damaged_talk(input in damaged(wire::samples())) {
        bounded(&input, wire::talk);
    }

    /// A node whose disk was modified externally reports why it does not start, or starts with all acknowledged data, unless
    /// the checksums were updated to match.
    #[test]
    fn damaged_disks(changes in prop::collection::vec(any::<[u8; 5]>(), 0..4), seals in any::<bool>()) {
        let seal = if seals { 0xff } else { 0x7f };
        let changes: Vec<u8> = changes.iter().flat_map(|[place, how, at @ ..]| {
            [&[*place, how & seal], &at[..]].concat()
        }).collect();
        bounded(&changes, disk::start);
    }
}
