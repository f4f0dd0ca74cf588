//! How a node's groups behave, and how its storage uses memory and disk: each field with its default, its unit and the
//! reason to change it.

use crate::error::FatalNodeError;
use crate::mutation::{self, Mutation};
use std::sync::Arc;
use std::time::Duration;

/// The most that may wait for the log writer, in bytes: one operation takes all of it at most, and must fit a record.
pub(crate) const QUEUE_BYTES_MAX: usize = (3 << 30) - (1 << 20);

proto::settings! {
    /// Timing and bounds of every group on a node.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct RaftConfig {
        /// Interval of a leader's heartbeats to idle followers, in ms. Lower it together with the election timeouts.
        pub heartbeat_interval_ms: u64 = 200; range = 1..,
        /// Shortest election timeout, in ms. It must be at least two heartbeats. A lower value replaces a dead leader
        /// sooner and suspects a slow one more often.
        pub election_timeout_ms_min: u64 = 450,
        /// Longest election timeout, in ms. It must exceed the shortest; a wider span makes split votes rarer. Followers
        /// replace a silent leader after this and one election timeout. Both timeouts together are the leader's lease;
        /// raise this one if a round trip takes more than half of that.
        pub election_timeout_ms_max: u64 = 750,
        /// Most commands in one log entry. Lower it only to bound how much is applied at once.
        pub entry_commands_max: usize = 1_024; range = 1..,
        /// Most bytes of commands in one log entry; a larger command gets an entry of its own. Larger entries save work and
        /// delay the commands behind them.
        pub entry_bytes_max: usize = 1 << 20; range = 1..,
        /// Largest command, in bytes. Raise it together with `limits.value_bytes_max`.
        pub command_bytes_max: usize = 2 << 20; range = 1..=4 << 20,
        /// Most entries of one group that are proposed and not yet applied; further commands are batched meanwhile. More
        /// lowers the latency of a few clients, fewer makes larger entries for many.
        pub entries_in_flight_max: usize = 2; range = 1..,
        /// Most commands of one group that wait to be proposed; more are refused as overloaded. Raise it for bursts, at
        /// the cost of memory and latency.
        pub proposals_waiting_max: usize = 8_192; range = 1..,
        /// Most reads of one group that wait for a quorum to confirm the leader; more are refused as overloaded.
        pub reads_waiting_max: usize = 16_384; range = 1..,
        /// Least bytes of applied log between two snapshots. A large group waits for half the size of its last snapshot, or
        /// two thirds of its data if that has grown. A snapshot comes sooner if the last one is larger than the data, or
        /// if the data has shrunk by this much to under half of it. Log and snapshots take at most three times the data,
        /// twice this and two segments; writes wait beyond that. Raise it to write less, lower it to restart sooner.
        pub snapshot_log_bytes_min: u64 = 64 << 20; range = 1..,
        /// Bytes of log kept behind a snapshot, so that a slightly lagging follower needs no snapshot. Raise it if
        /// followers are often away briefly.
        pub log_bytes_kept: u64 = 16 << 20,
        /// Rate limit for writing a snapshot under heavy load, in bytes per second; a quarter of it applies while the log
        /// grows slowly. Lower it on a slow disk, to leave bandwidth for the log.
        pub snapshot_bytes_per_second_max: u64 = 256 << 20; range = 1..,
        /// Timeout for installing a received snapshot, in ms. Raise it for very large groups on slow disks.
        pub snapshot_install_timeout_ms: u64 = 600_000; range = 1..,
    }
}

impl RaftConfig {
    /// Checks the fields against each other.
    ///
    /// # Errors
    /// [`FatalNodeError::Config`] naming the field.
    pub fn validate(&self) -> Result<(), FatalNodeError> {
        let refuse = |what: String| Err(FatalNodeError::Config(what));
        self.check_ranges().map_err(|error| FatalNodeError::Config(error.into()))?;
        if self.election_timeout_ms_min < 2 * self.heartbeat_interval_ms {
            return refuse(format!(
                "election_timeout_ms_min must be at least 2 heartbeats of {} ms, not {}",
                self.heartbeat_interval_ms, self.election_timeout_ms_min
            ));
        }
        if self.election_timeout_ms_max <= self.election_timeout_ms_min {
            return refuse(format!(
                "election_timeout_ms_max must exceed election_timeout_ms_min of {}, not {}",
                self.election_timeout_ms_min, self.election_timeout_ms_max
            ));
        }
        Ok(())
    }

    pub(crate) fn election_timeout_max(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms_max)
    }

    fn leader_lease_ms(&self) -> u64 {
        self.election_timeout_ms_max.saturating_add(self.election_timeout_ms_min)
    }

    /// For how long after a heartbeat its receiver votes for nobody else, and its sender, once a quorum has answered, accepts
    /// writes. It ends when the first follower may campaign. One heartbeat per follower is in flight, so it must span two round
    /// trips.
    pub(crate) fn leader_lease(&self) -> Duration {
        Duration::from_millis(self.leader_lease_ms())
    }

    /// About how long a leader waits for a quorum before it steps down.
    pub(crate) fn quorum_timeout(&self) -> Duration {
        self.leader_lease().saturating_add(Duration::from_millis(self.election_timeout_ms_min))
    }

    /// Converts to openraft's configuration. Fixed for all groups: snapshots and purges are driven by bytes (see
    /// [`crate::consensus::compaction`]), a restarted leader never resumes leadership without an election, and candidates
    /// use pre-vote.
    ///
    /// The [ticker](crate::consensus::ticker) starts heartbeats and elections. That leaves openraft's three times with their
    /// second meanings: how long it waits for a heartbeat's reply, how long for a vote's, and the lease. It requires them
    /// to rise in this order.
    pub(crate) fn to_openraft(&self) -> Result<Arc<openraft::Config>, FatalNodeError> {
        let config = openraft::Config {
            cluster_name: "flotilla".into(),
            enable_tick: false,
            enable_elect: false,
            heartbeat_interval: self.leader_lease_ms().saturating_sub(2),
            election_timeout_min: self.leader_lease_ms().saturating_sub(1),
            election_timeout_max: self.leader_lease_ms(),
            install_snapshot_timeout: self.snapshot_install_timeout_ms,
            snapshot_policy: openraft::SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            replication_lag_threshold: 1_000,
            max_payload_entries: 256,
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            allow_log_reversion: Some(mutation::is_on(Mutation::CommitOneVoteTooFew)),
            backoff: Some("50ms 100ms ..500ms".into()),
            ..openraft::Config::default()
        };
        let config = config.validate().map_err(|error| FatalNodeError::Config(error.to_string()))?;
        Ok(Arc::new(config))
    }
}

proto::settings! {
    /// Bounds of a node's storage.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct StorageConfig {
        /// Size of a log segment, in bytes. The open segment stays in memory. Smaller segments also free disk space sooner;
        /// each takes a few ms to create.
        pub segment_bytes: u64 = 16 << 20; range = 1..,
        /// Cache of the log entries that a follower or the state machine still needs, of all groups, in bytes. Raise it if
        /// followers often lag by more: reading entries back from disk is slow.
        pub tail_bytes_max: usize = 64 << 20,
        /// Most bytes that wait for the log writer, of all groups together. Further appends wait.
        pub queue_bytes_max: usize = 32 << 20; range = 1..=QUEUE_BYTES_MAX,
        /// Most bytes in one log record. A larger record shares one fsync among more entries.
        pub record_bytes_max: usize = 8 << 20; range = 1..,
        /// Most bytes of one log read for a follower; a larger entry is read alone.
        pub read_bytes_max: usize = 1 << 20; range = 1..,
        /// Bytes that the log may take beyond twice its live entries before old segments are compacted. Raise it to copy
        /// less, lower it to use less disk.
        pub slack_bytes: u64 = 128 << 20,
        /// Size of one part of a snapshot, in bytes. One open table takes this much memory.
        pub snapshot_part_bytes: usize = 32 << 20; range = 1..,
        /// Disk space reserved for the log beside the next snapshot, in bytes; capped at a sixteenth of the disk or 8 MiB,
        /// whichever is more. Writes that would need it are refused with 507; reads and deletes continue. With less than
        /// 8 MiB, a full disk may stop the node; with 0, it does.
        pub reserve_bytes: u64 = 64 << 20,
        /// Spare disk space below which the log, status and metrics warn and snapshots come sooner, in bytes; capped at a
        /// tenth of the disk. With 0, that begins just before writes are refused.
        pub low_room_bytes: u64 = 1 << 30,
    }
}

impl StorageConfig {
    /// Checks the fields.
    ///
    /// # Errors
    /// Names the field.
    pub fn validate(&self) -> Result<(), String> {
        Ok(self.check_ranges()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The defaults hold together, and each contradiction is refused by the field's name.
    #[test]
    fn validation_names_the_field() {
        let good = RaftConfig::default();
        assert!(good.validate().is_ok());
        assert!(good.to_openraft().is_ok());
        let bad = [
            (RaftConfig { heartbeat_interval_ms: 0, ..good.clone() }, "heartbeat_interval_ms"),
            (RaftConfig { election_timeout_ms_min: 200, ..good.clone() }, "election_timeout_ms_min"),
            (RaftConfig { election_timeout_ms_max: 450, ..good.clone() }, "election_timeout_ms_max"),
            (RaftConfig { command_bytes_max: 5 << 20, ..good }, "command_bytes_max"),
        ];
        for (config, field) in bad {
            let error = config.validate().unwrap_err().to_string();
            assert!(error.contains(field), "{error}");
        }
    }
}
