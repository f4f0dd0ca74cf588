//! What a node keeps of a damaged log, beside which it writes a new one.
//!
//! A lost record may have held any group's vote or entries, so no replica of that log may run again. Their data may still be the
//! best copy of a group, which [salvage](super::salvage) can read. A replica's snapshot and value files therefore stay until it is
//! dropped, and the segments until all are.
//!
//! ```text
//! in the cell "identity"   last segment u64 · last record u64 · groups u32 · per group: u64 · length u32 · the damage, UTF-8
//! ```

use super::segment::parse_segment_name;
use crate::codec::{DecodeError, take_bytes, take_u32, take_u64};
use crate::storage::manifest::parse_table_name;
use crate::values::location::{parse_value_file_name, value_file_name};
use bytes::{BufMut, Bytes};
use proto::GroupId;
use std::collections::BTreeSet;

/// See the [module](self). The default is that of a disk without a damaged log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LogQuarantine {
    /// The damage.
    pub(crate) cause: String,
    /// The groups whose replicas were in that log, and are not dropped yet.
    pub(crate) groups: BTreeSet<GroupId>,
    /// The new log's segments and records follow these.
    pub(crate) last_segment: u64,
    pub(crate) last_sequence: u64,
    /// Whether it is not stored yet. The log may have lost every trace of a replica, so all groups count as damaged. Nothing is
    /// written or removed meanwhile, and a directory that is repaired starts as before.
    pub(crate) is_pending: bool,
}

impl LogQuarantine {
    pub(crate) fn covers(&self, group: GroupId) -> bool {
        self.is_pending || self.groups.contains(&group)
    }

    /// The numbers of the quarantined segments among `tables`, and those of the others, in order.
    pub(crate) fn split_segments(&self, tables: &[String]) -> (Vec<u64>, Vec<u64>) {
        let mut segments: Vec<u64> = tables.iter().filter_map(|name| parse_segment_name(name)).collect();
        segments.sort_unstable();
        segments.into_iter().partition(|segment| *segment <= self.last_segment)
    }

    /// Whether a snapshot table or value file that the new log does not use must stay.
    pub(crate) fn keeps(&self, name: &str) -> bool {
        match (parse_table_name(name), parse_value_file_name(name)) {
            _ if self.is_pending => true,
            (Some((group, ..)), _) => self.groups.contains(&group),
            (_, Some(number)) => self.groups.iter().any(|group| value_file_name(*group, number) == name),
            (None, None) => false,
        }
    }

    pub(crate) fn encode(&self, into: &mut Vec<u8>) {
        into.put_u64_le(self.last_segment);
        into.put_u64_le(self.last_sequence);
        into.put_u32_le(u32::try_from(self.groups.len()).expect("a disk has fewer than 4 Gi groups"));
        self.groups.iter().for_each(|group| into.put_u64_le(group.0));
        into.put_u32_le(u32::try_from(self.cause.len()).expect("an error is shorter than 4 GiB"));
        into.put_slice(self.cause.as_bytes());
    }

    pub(crate) fn decode(from: &mut Bytes) -> Result<Self, DecodeError> {
        let what = "quarantine";
        let (last_segment, last_sequence) = (take_u64(from, what)?, take_u64(from, what)?);
        let mut groups = BTreeSet::new();
        for _ in 0..take_u32(from, what)? {
            groups.insert(GroupId(take_u64(from, what)?));
        }
        let length = take_u32(from, what)? as usize;
        let cause = String::from_utf8_lossy(&take_bytes(from, length, what)?).into_owned();
        Ok(Self { cause, groups, last_segment, last_sequence, is_pending: false })
    }
}
