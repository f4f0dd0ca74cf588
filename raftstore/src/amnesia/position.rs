//! A disk's position, which distinguishes it from an older copy of itself.
//!
//! A disk numbers the starts in which it participated in its groups, and its log numbers the records. Both only increase,
//! even across crashes, and a node reports neither before it is durable. So a disk that is behind a position it reported was
//! restored from a copy, and has lost everything written after that copy.
//!
//! ```text
//! cell "position", version 1   starts u64
//! question                     version u8 (1) · incarnation u128 · position          zeros only ask
//! answer                       version u8 (1) · position          as it was known before, zeros where it was not
//! position                     starts u64 · record u64
//! ```

use crate::amnesia::cell::MetadataCellDescriptor;
use crate::codec::{DecodeError, expect_end, take_u8, take_u64, take_u128};
use crate::disk::Disk;
use crate::error::FatalNodeError;
use bytes::{BufMut, Bytes, BytesMut};
use proto::Incarnation;
use std::fmt;
use std::sync::Arc;

const CELL: MetadataCellDescriptor = MetadataCellDescriptor { name: "position", version: 1 };

/// The format version of requests and replies.
const VERSION: u8 = 1;

/// See the [module](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskHistoryPosition {
    /// The [number](super::start_history) of the last start in which the disk has taken part in its groups.
    pub(crate) starts: u64,
    /// The last record of its log that is durable.
    pub(crate) record: u64,
}

impl fmt::Display for DiskHistoryPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "start {}, record {}", self.starts, self.record)
    }
}

impl DiskHistoryPosition {
    /// Whether a disk at this position has lost data, given that it was `known` to be at that one.
    pub(crate) fn is_behind(self, known: Self) -> bool {
        self.starts < known.starts || self.record < known.record
    }

    /// The maximum of each field.
    pub(crate) fn fieldwise_max(self, other: Self) -> Self {
        Self { starts: self.starts.max(other.starts), record: self.record.max(other.record) }
    }

    pub(crate) fn encode_into(self, into: &mut BytesMut) {
        into.put_u64_le(self.starts);
        into.put_u64_le(self.record);
    }

    pub(crate) fn decode_from(from: &mut Bytes, what: &'static str) -> Result<Self, DecodeError> {
        Ok(Self { starts: take_u64(from, what)?, record: take_u64(from, what)? })
    }
}

/// The starts that a disk has counted; a disk of an earlier build has counted none.
pub(crate) async fn load_start_count(disk: &Arc<dyn Disk>) -> Result<u64, FatalNodeError> {
    let decode = |cell| {
        let mut rest = CELL.verify_and_unwrap(cell)?;
        let starts = take_u64(&mut rest, CELL.name)?;
        expect_end(&rest, CELL.name, starts)
    };
    Ok(CELL.load_cell(disk, decode).await?.unwrap_or_default())
}

/// Persists the start count.
pub(crate) async fn save_start_count(disk: &Arc<dyn Disk>, starts: u64) -> Result<(), FatalNodeError> {
    CELL.save_cell(disk, CELL.add_version_and_checksum(&starts.to_le_bytes())).await
}

/// Encodes a node's report of its own disk position.
pub(crate) fn encode_position_report(incarnation: Incarnation, position: DiskHistoryPosition) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + 16 + 16);
    bytes.put_u8(VERSION);
    bytes.put_u128_le(incarnation.0);
    position.encode_into(&mut bytes);
    bytes.freeze()
}

/// Decodes a peer's report of its disk position.
pub(crate) fn decode_disk_position_report(
    mut question: Bytes,
) -> Result<(Incarnation, DiskHistoryPosition), DecodeError> {
    let what = "position";
    check_format_version(&mut question, what)?;
    let incarnation = Incarnation(take_u128(&mut question, what)?);
    let position = DiskHistoryPosition::decode_from(&mut question, what)?;
    expect_end(&question, what, (incarnation, position))
}

/// Encodes the reply: the previously known position.
pub(crate) fn encode_reply(known: DiskHistoryPosition) -> Bytes {
    let mut bytes = BytesMut::with_capacity(1 + 16);
    bytes.put_u8(VERSION);
    known.encode_into(&mut bytes);
    bytes.freeze()
}

/// Decodes such a reply.
pub(crate) fn decode_position_reply(mut answer: Bytes) -> Result<DiskHistoryPosition, DecodeError> {
    let what = "known position";
    check_format_version(&mut answer, what)?;
    let known = DiskHistoryPosition::decode_from(&mut answer, what)?;
    expect_end(&answer, what, known)
}

fn check_format_version(from: &mut Bytes, what: &'static str) -> Result<(), DecodeError> {
    match take_u8(from, what)? {
        VERSION => Ok(()),
        _ => Err(DecodeError { what, why: "unknown version" }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::SimulatedDisk;

    const HERE: DiskHistoryPosition = DiskHistoryPosition { starts: 258, record: 3 };

    /// A disk is behind where either count is: a copy may be of the same start, and a start may write nothing.
    #[test]
    fn either_count_tells() {
        let at = |starts, record| DiskHistoryPosition { starts, record };
        assert!(!at(2, 7).is_behind(at(2, 7)));
        assert!(!at(3, 9).is_behind(at(2, 7)));
        assert!(at(1, 7).is_behind(at(2, 7)));
        assert!(at(3, 6).is_behind(at(2, 7)));
        assert_eq!(at(3, 6).fieldwise_max(at(2, 7)), at(3, 7));
    }

    /// Neither the cell nor what crosses the wire drifts; nothing that is cut or of another version passes for it.
    #[tokio::test]
    async fn golden_bytes() {
        let position = [2, 1, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0];
        let own = [7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 5];
        let question = encode_position_report(Incarnation(5 << 120 | 7), HERE);
        assert_eq!(question[..], [&[1][..], &own, &position].concat());
        assert_eq!(decode_disk_position_report(question.clone()), Ok((Incarnation(5 << 120 | 7), HERE)));
        let reply = encode_reply(HERE);
        assert_eq!(reply[..], [&[1][..], &position].concat());
        assert_eq!(decode_position_reply(reply.clone()), Ok(HERE));
        for length in 0..question.len() {
            assert!(decode_disk_position_report(question.slice(..length)).is_err());
        }
        for length in 0..reply.len() {
            assert!(decode_position_reply(reply.slice(..length)).is_err());
        }
        for whole in [question, reply] {
            let (later, stray) = ([&[2], &whole[1..]].concat(), [&whole[..], &[0]].concat());
            for bad in [later, stray] {
                assert!(decode_disk_position_report(bad.clone().into()).is_err());
                assert!(decode_position_reply(bad.into()).is_err());
            }
        }

        let disk: Arc<dyn Disk> = Arc::new(SimulatedDisk::new());
        assert_eq!(load_start_count(&disk).await.unwrap(), 0);
        save_start_count(&disk, 258).await.unwrap();
        assert_eq!(load_start_count(&disk).await.unwrap(), 258);
        let cell = disk.read_cell("position").unwrap().unwrap();
        assert_eq!((cell[0], &cell[5..]), (1, &position[..8]));
        disk.write_cell("position", &cell[..12]).unwrap();
        assert!(load_start_count(&disk).await.is_err(), "a damaged cell is no other count");
    }
}
