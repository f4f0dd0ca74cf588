//! Checks the sections that the node's components declare, alone and against each other.

use super::Config;
use proto::Limits;
use raftstore::RaftConfig;

/// A command carries a key, a value and at most this many bytes besides.
const COMMAND_OVERHEAD: usize = 1 << 10;

/// The message starts with the path of the offending field.
pub(super) fn check_sections(
    Config { limits, raft, storage, chunks, transport, http, .. }: &Config,
) -> Result<(), String> {
    check_limits(limits, raft).map_err(|what| format!("limits.{what}"))?;
    raft.validate().map_err(|error| match error {
        raftstore::FatalNodeError::Config(what) => format!("raft.{what}"),
        other => format!("raft {other}"),
    })?;
    storage.validate().map_err(|what| format!("storage.{what}"))?;
    chunks.validate().map_err(|what| format!("chunks.{what}"))?;
    transport.validate().map_err(|what| format!("transport.{what}"))?;
    http.validate_hosts().map_err(|what| format!("http.{what}"))?;
    http.validate(limits).map_err(|what| format!("http.{what}"))
}

fn check_limits(limits: &Limits, raft: &RaftConfig) -> Result<(), String> {
    let both = limits.key_bytes_max.saturating_add(limits.value_bytes_max);
    if limits.batch_bytes_max < both {
        return Err(format!(
            "batch_bytes_max must hold the largest key and value, which are {both} bytes together, not {}",
            limits.batch_bytes_max
        ));
    }
    if both.saturating_add(COMMAND_OVERHEAD) > raft.command_bytes_max {
        return Err(format!(
            "value_bytes_max and limits.key_bytes_max, {both} bytes together, must fit raft.command_bytes_max of {} \
             less {COMMAND_OVERHEAD}",
            raft.command_bytes_max
        ));
    }
    Ok(limits.check_ranges()?)
}
