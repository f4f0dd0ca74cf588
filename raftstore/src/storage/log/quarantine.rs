//! What a node keeps of a damaged log, beside which it writes a new one.
//!
//! A lost record may have held any group's vote or entries, so no replica of that log may run again. Their data may still be the
//! best copy of a group, which [salvage](super::salvage) can read. A replica's snapshot and value files therefore stay until it is
//! dropped, and the segments until all are.

use super::segment::parse_segment_name;
use crate::storage::manifest::parse_table_name;
use crate::values::location::{parse_value_file_name, value_file_name};
use proto::GroupId;
use std::collections::BTreeSet;

/// See the [module](self). The default is that of a log that was never damaged.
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

    /// Whether a table or value file that the new log does not use must stay.
    pub(crate) fn keeps(&self, name: &str) -> bool {
        match (parse_table_name(name), parse_value_file_name(name)) {
            _ if self.is_pending => true,
            (Some((group, ..)), _) => self.groups.contains(&group),
            (_, Some(number)) => self.groups.iter().any(|group| value_file_name(*group, number) == name),
            (None, None) => !self.groups.is_empty(),
        }
    }
}
