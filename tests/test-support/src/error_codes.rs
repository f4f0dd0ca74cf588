//! Pins what a protocol makes of every error code.

use proto::{Code, Epoch, GroupId, ShardId, Version};
use std::fmt::Debug;

const CODES: [Code; 23] = [
    Code::BadRequest,
    Code::NotFound,
    Code::VersionMismatch { current: Version(1) },
    Code::KeyTooLarge,
    Code::ValueTooLarge,
    Code::BatchTooLarge,
    Code::SessionExpired,
    Code::SequenceOutOfWindow,
    Code::NotLeader { group: GroupId(1), leader: None },
    Code::NoLeader,
    Code::Timeout,
    Code::Overloaded,
    Code::TooStale,
    Code::Unavailable,
    Code::Internal,
    Code::IdempotencyKeyReused,
    Code::WrongGroup { shard: ShardId(1), to: None, epoch: Epoch(1) },
    Code::InsufficientStorage,
    Code::Forbidden,
    Code::UnknownSpace,
    Code::Contended,
    Code::LeaseEnded,
    Code::Unauthorized,
];

/// Asserts that `convert` turns each code into the value of the row that names it, or else into `otherwise`. A row separates
/// its names by spaces.
#[track_caller]
pub fn assert_code_table<T: PartialEq + Debug>(
    convert: impl Fn(Code) -> T,
    rows: &[(&str, T)],
    otherwise: T,
) {
    for code in CODES {
        let name = code.name();
        let row = rows.iter().find(|(names, _)| names.split(' ').any(|listed| listed == name));
        assert_eq!(&convert(code), row.map_or(&otherwise, |(_, expected)| expected), "{name}");
    }
}
