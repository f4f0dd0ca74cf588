//! The client's limits and timeouts, with defaults and validation. The program supplies the values; no file or environment
//! variable is read.

use crate::{Credentials, Error};
use proto::Consistency;
use std::time::Duration;

/// The longest allowed call deadline. Under pressure a server evicts a session after ten idle minutes, and retrying the
/// session's first writes after that would apply them twice. Five minutes leaves an equal margin for delayed requests and
/// clock drift.
pub const DEADLINE_MAX: Duration = Duration::from_secs(300);

/// The longest allowed timeout for one attempt.
pub const ATTEMPT_TIMEOUT_MAX: Duration = Duration::from_secs(60);

/// Settings of a [`Client`](crate::Client). `Config::default()` plus seeds suits a cluster at a single site.
#[derive(Clone, Debug)]
pub struct Config {
    /// The nodes to contact first, as `host:port` or `http://host:port`; at least one. The client discovers the rest.
    /// Default: none.
    pub seeds: Vec<String>,
    /// Whether to keep trying until the deadline when every seed refuses the connection or the request, so that a program can start before
    /// its cluster. Default true. Set it to false to fail fast, as in a command-line tool.
    pub awaits_seeds: bool,
    /// Total time limit of a call, including retries. Default 10 s, at most [`DEADLINE_MAX`]. Lower it if late replies are
    /// useless; raise it to ride out longer outages.
    pub deadline: Duration,
    /// How long to wait for a node's reply to a batch before trying another node, plus one second per 256 KiB of keys and
    /// values. Default 2 s, at most [`ATTEMPT_TIMEOUT_MAX`]. Raise it for slow links.
    pub attempt_timeout: Duration,
    /// Timeout for opening a connection, and for detecting a hung node (at least 1 s). Default 1 s, at most
    /// `attempt_timeout`. Raise it if the round-trip time comes close to it.
    pub connect_timeout: Duration,
    /// The initial backoff between attempts of a call; it doubles with each attempt. Default 20 ms.
    pub backoff_min: Duration,
    /// The maximum backoff between attempts of a call. Default 200 ms.
    pub backoff_max: Duration,
    /// Maximum age of the cluster view (groups and their leaders); after that the next call refreshes it in the background.
    /// Default 5 s.
    pub map_age_max: Duration,
    /// Maximum calls in flight across all nodes; further callers wait. Default 4096.
    pub in_flight_max: usize,
    /// Maximum bytes of keys and values in flight; further callers wait, and a larger call is sent alone. Default 64 MiB.
    pub in_flight_bytes_max: usize,
    /// Maximum batches in flight per node. Another batch is sent once as many operations are queued as are in flight, or
    /// when the earlier batch is slow. A group that stalls gets as many of its own. Default 2.
    pub batches_per_node: usize,
    /// Maximum operations per batch. Default 1024.
    pub batch_items_max: usize,
    /// The consistency of reads. Default [`Consistency::Linearizable`].
    pub consistency: Consistency,
    /// The token and TLS settings presented to nodes. Default: none, which suffices if the cluster requires no token.
    pub credentials: Credentials,
    /// Makes client ids, request ids and jitter repeatable. For simulations only: two clients with the same seed would
    /// share their sessions, and writes would be lost. Default: the operating system's randomness.
    pub seed: Option<u64>,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            seeds: Vec::new(),
            awaits_seeds: true,
            deadline: Duration::from_secs(10),
            attempt_timeout: Duration::from_secs(2),
            connect_timeout: Duration::from_secs(1),
            backoff_min: Duration::from_millis(20),
            backoff_max: Duration::from_millis(200),
            map_age_max: Duration::from_secs(5),
            in_flight_max: 4096,
            in_flight_bytes_max: 64 << 20,
            batches_per_node: 2,
            batch_items_max: 1024,
            consistency: Consistency::Linearizable,
            credentials: Credentials::default(),
            seed: None,
        }
    }
}

impl Config {
    /// Checks every field against its bounds.
    ///
    /// # Errors
    /// [`Error::Config`] that names the first field out of bounds.
    pub fn validate(&self) -> Result<(), Error> {
        let checks = [
            ("seeds", !self.seeds.is_empty(), "name at least one node"),
            ("deadline", is_positive_up_to(self.deadline, DEADLINE_MAX), "must be above 0 and at most 300 s"),
            (
                "attempt_timeout",
                is_positive_up_to(self.attempt_timeout, ATTEMPT_TIMEOUT_MAX),
                "must be above 0 and at most 60 s",
            ),
            (
                "connect_timeout",
                is_positive_up_to(self.connect_timeout, self.attempt_timeout),
                "must be above 0 and at most attempt_timeout",
            ),
            (
                "backoff_min",
                is_positive_up_to(self.backoff_min, self.backoff_max),
                "must be above 0 and at most backoff_max",
            ),
            (
                "backoff_max",
                is_positive_up_to(self.backoff_max, Duration::from_secs(60)),
                "must be at most 60 s",
            ),
            ("map_age_max", !self.map_age_max.is_zero(), "must be above 0"),
            ("in_flight_max", (1..=1 << 20).contains(&self.in_flight_max), "must be 1 to 1048576"),
            (
                "in_flight_bytes_max",
                (1 << 10..=1 << 31).contains(&self.in_flight_bytes_max),
                "must be 1 KiB to 2 GiB",
            ),
            ("batches_per_node", (1..=64).contains(&self.batches_per_node), "must be 1 to 64"),
            ("batch_items_max", (1..=1 << 16).contains(&self.batch_items_max), "must be 1 to 65536"),
        ];
        match checks.into_iter().find(|(_, holds, _)| !holds) {
            None => Ok(()),
            Some((field, _, reason)) => Err(Error::Config { field, reason: reason.to_owned() }),
        }
    }
}

fn is_positive_up_to(duration: Duration, max: Duration) -> bool {
    !duration.is_zero() && duration <= max
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The defaults are valid once there is a seed, and a bad field is named.
    #[test]
    fn validation_names_the_field() {
        let good = Config { seeds: vec!["127.0.0.1:7101".into()], ..Config::default() };
        assert!(good.validate().is_ok());
        let field = |config: Config| match config.validate() {
            Err(Error::Config { field, .. }) => field,
            other => panic!("expected a refusal, got {other:?}"),
        };
        assert_eq!(field(Config::default()), "seeds");
        assert_eq!(field(Config { deadline: DEADLINE_MAX * 2, ..good.clone() }), "deadline");
        let slow = Config { attempt_timeout: ATTEMPT_TIMEOUT_MAX * 2, ..good.clone() };
        assert_eq!(field(slow), "attempt_timeout");
        assert_eq!(
            field(Config { connect_timeout: Duration::from_secs(3), ..good.clone() }),
            "connect_timeout"
        );
        assert_eq!(field(Config { in_flight_bytes_max: 1, ..good.clone() }), "in_flight_bytes_max");
        assert_eq!(field(Config { batches_per_node: 0, ..good }), "batches_per_node");
    }
}
