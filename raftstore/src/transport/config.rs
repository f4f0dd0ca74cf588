//! How the transport behaves: each field with its default, its unit and the reason to change it.

use std::time::Duration;

/// The most requests of one append stream that any sender may have in flight; part of the protocol.
pub(crate) const STREAM_REQUESTS_MAX: usize = 1_024;

/// How long both sides keep an interrupted snapshot transfer. It holds disk space on both, and memory on the receiver.
pub(crate) const SNAPSHOT_RESUME_TIMEOUT: Duration = Duration::from_secs(60);

/// The least and the most that a lane's largest frame may be, in bytes; the latter also bounds windows and queues.
const FRAME_BYTES_MIN: usize = 4 << 10;
const FRAME_BYTES_LIMIT: usize = 64 << 20;

proto::settings! {
    /// Timing and bounds of the connections between nodes.
    #[derive(Clone, Debug, PartialEq, Eq)]
    pub struct TransportConfig {
        /// Timeout for each of name lookup, connect, TLS and handshake with a peer, in ms. Raise it if a round trip takes a
        /// large part of it.
        pub connect_timeout_ms: u64 = 1_000; range = 1..,
        /// First backoff after a failed connect, in ms; it doubles, with jitter. At most `reconnect_ms_max`.
        pub reconnect_ms_min: u64 = 10; range = 1..,
        /// Longest backoff, in ms: how long a returned peer may go unnoticed.
        pub reconnect_ms_max: u64 = 200,
        /// The node drops a connection that owes a reply and stays silent this long, in ms. A slow peer keeps its
        /// connection by answering pings. Raise it on networks that drop all packets for seconds.
        pub silence_timeout_ms: u64 = 2_000; range = 4..,
        /// An append stream or snapshot transfer ends after this long without progress, in ms, even if the peer answers.
        /// The time that entries are under way does not count. Raise it if disks stall for longer, or if a link takes longer
        /// for the largest value.
        pub progress_timeout_ms: u64 = 5_000; range = 1..,
        /// The node closes an unused connection after this long, in ms, and reconnects on demand. Lower it if firewalls
        /// forget connections sooner.
        pub idle_timeout_ms: u64 = 60_000; range = 1..,
        /// Most bytes of appends in flight to one peer, of all groups together: the memory that a stalled peer can pin.
        /// Raise it on links with a high bandwidth-delay product.
        pub window_bytes: usize = 8 << 20; range = 1..=FRAME_BYTES_LIMIT,
        /// Most bytes of appends in flight for one group, so that no group takes the whole window. At most `window_bytes`.
        pub stream_window_bytes: usize = 2 << 20; range = 1..,
        /// Most append requests in flight for one group.
        pub stream_requests_max: usize = 256; range = 1..=STREAM_REQUESTS_MAX,
        /// Size at which appends are split into several requests, in bytes; a larger entry is sent alone. At most half of
        /// `frame_bytes_max`.
        pub append_bytes: usize = 1 << 20; range = 1..,
        /// Largest frame on the entries and bulk lanes, in bytes. It must exceed the largest entry and snapshot piece, and
        /// be the same on every node.
        pub frame_bytes_max: usize = 8 << 20; range = FRAME_BYTES_MIN..=FRAME_BYTES_LIMIT,
        /// Largest frame on the heartbeat lane, in bytes. It must be the same on every node.
        pub heartbeat_frame_bytes_max: usize = 64 << 10; range = FRAME_BYTES_MIN..=FRAME_BYTES_LIMIT,
        /// Largest frame on the request lane, in bytes. It must exceed the largest batch, fit `queue_bytes_max`, and be
        /// the same on every node.
        pub request_frame_bytes_max: usize = 4 << 20; range = FRAME_BYTES_MIN..=FRAME_BYTES_LIMIT,
        /// Most unacknowledged bytes of one snapshot transfer. Raise it on links with a high bandwidth-delay product.
        pub snapshot_window_bytes: usize = 4 << 20; range = 1..=FRAME_BYTES_LIMIT,
        /// Most concurrent snapshot transfers to or from one peer. Raise it to repair many small groups sooner, at the
        /// cost of disk bandwidth.
        pub snapshots_max: usize = 2; range = 1..,
        /// Timeout for installing a received snapshot, in ms for each GiB or part of one.
        pub install_timeout_ms: u64 = 600_000; range = 1..,
        /// Most calls in flight to one peer; more are refused unsent. Raise it for very many concurrent clients.
        pub calls_max: usize = 4_096; range = 1..,
        /// Most bytes that wait to be written on one lane; further calls are refused unsent.
        pub queue_bytes_max: usize = 16 << 20; range = ..=FRAME_BYTES_LIMIT,
        /// Most calls of one connection that run concurrently; more are answered as overloaded.
        pub calls_in_progress_max: usize = 1_024; range = 1..,
        /// Most connections accepted from other nodes; fewer if the limit on open files is low.
        pub connections_max: usize = 1_024; range = 1..,
        /// Approximate bytes of queued frames per socket write.
        pub write_bytes: usize = 256 << 10; range = 1..,
    }
}

impl TransportConfig {
    /// Checks the fields alone and against each other.
    ///
    /// # Errors
    /// A sentence that names the field.
    pub fn validate(&self) -> Result<(), String> {
        self.check_ranges()?;
        let at_most = |field: &str, value: usize, bound: &str, most: usize| {
            if value <= most {
                Ok(())
            } else {
                Err(format!("{field} must not exceed {bound} of {most}, not {value}"))
            }
        };
        at_most(
            "reconnect_ms_min",
            self.reconnect_ms_min as usize,
            "reconnect_ms_max",
            self.reconnect_ms_max as usize,
        )?;
        at_most("stream_window_bytes", self.stream_window_bytes, "window_bytes", self.window_bytes)?;
        at_most("append_bytes", self.append_bytes, "half of frame_bytes_max", self.frame_bytes_max / 2)?;
        at_most(
            "request_frame_bytes_max",
            self.request_frame_bytes_max,
            "queue_bytes_max",
            self.queue_bytes_max,
        )
    }

    pub(crate) fn connect_timeout(&self) -> Duration {
        Duration::from_millis(self.connect_timeout_ms)
    }

    pub(crate) fn silence_timeout(&self) -> Duration {
        Duration::from_millis(self.silence_timeout_ms)
    }

    pub(crate) fn progress_timeout(&self) -> Duration {
        Duration::from_millis(self.progress_timeout_ms)
    }

    pub(crate) fn idle_timeout(&self) -> Duration {
        Duration::from_millis(self.idle_timeout_ms)
    }

    pub(crate) fn install_timeout(&self) -> Duration {
        Duration::from_millis(self.install_timeout_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The defaults hold together, and each contradiction is refused by the field's name.
    #[test]
    fn validation_names_the_field() {
        let good = TransportConfig::default();
        assert_eq!(good.validate(), Ok(()));
        let bad = [
            (TransportConfig { window_bytes: 0, ..good.clone() }, "window_bytes"),
            (TransportConfig { stream_window_bytes: 9 << 20, ..good.clone() }, "stream_window_bytes"),
            (TransportConfig { reconnect_ms_min: 300, ..good.clone() }, "reconnect_ms_min"),
            (TransportConfig { stream_requests_max: 2_000, ..good.clone() }, "stream_requests_max"),
            (TransportConfig { append_bytes: 5 << 20, ..good.clone() }, "append_bytes"),
            (TransportConfig { frame_bytes_max: 1 << 30, ..good }, "frame_bytes_max"),
        ];
        for (config, field) in bad {
            let error = config.validate().unwrap_err();
            assert!(error.starts_with(field), "{error}");
        }
    }
}
