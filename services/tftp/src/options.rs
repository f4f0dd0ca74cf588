//! Negotiates a transfer's options: `blksize` (RFC 2348), `timeout` and `tsize` (RFC 2349) and `windowsize` (RFC 7440).
//!
//! As RFC 2347 prescribes, an unknown or invalid option is left out of the acknowledgement, which tells the client that it does
//! not apply.

use crate::packet::{TransferRequest, encode_option_ack};
use bytes::Bytes;
use std::ops::RangeInclusive;
use std::time::Duration;

const BLOCK_BYTES_DEFAULT: usize = 512;
const BLOCK_BYTES_MIN: u64 = 8;
const BLOCK_BYTES_MAX: usize = 65_464;

/// A window leaves in one burst, so it must fit a socket's default receive buffer.
const WINDOW_BLOCKS_MAX: usize = 64;
const WINDOW_BYTES_MAX: usize = 96 << 10;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(1);

/// How long a transfer waits for its client's first packet, whatever `timeout` the request states.
const FIRST_REPLY_TIMEOUT: Duration = Duration::from_secs(10);

/// A transfer ends after about this long without progress, but not before its second retransmission.
const SILENCE_SECONDS_MAX: u64 = 15;
const RETRANSMISSIONS_MIN: u64 = 2;

/// The options of one transfer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TransferOptions {
    pub(crate) block_bytes: usize,
    pub(crate) window_blocks: usize,
    /// The time until a retransmission.
    pub(crate) timeout: Duration,
    /// The packet that lists the accepted options; `None` if there are none.
    pub(crate) acknowledgement: Option<Bytes>,
}

impl TransferOptions {
    /// Accepts what it can of the request's options. `size` is the answer to `tsize`, if there is one.
    pub(crate) fn negotiate(request: &TransferRequest<'_>, size: Option<u64>) -> Self {
        let capped = |value: u64, max: usize| usize::try_from(value).unwrap_or(max).min(max);
        let block = option_value(request, "blksize", BLOCK_BYTES_MIN..=u64::MAX);
        let block = block.map(|bytes| capped(bytes, BLOCK_BYTES_MAX));
        let block_bytes = block.unwrap_or(BLOCK_BYTES_DEFAULT);
        let window = option_value(request, "windowsize", 1..=u64::MAX);
        let window =
            window.map(|blocks| capped(blocks, WINDOW_BLOCKS_MAX.min(WINDOW_BYTES_MAX / block_bytes)));
        let timeout = option_value(request, "timeout", 1..=255);
        let accepted = [
            ("tsize", requested_size(request).and(size)),
            ("blksize", block.map(|bytes| bytes as u64)),
            ("timeout", timeout),
            ("windowsize", window.map(|blocks| blocks as u64)),
        ];
        let accepted: Vec<_> =
            accepted.into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
        Self {
            block_bytes,
            window_blocks: window.unwrap_or(1),
            timeout: timeout.map_or(TIMEOUT_DEFAULT, Duration::from_secs),
            acknowledgement: (!accepted.is_empty()).then(|| encode_option_ack(&accepted)),
        }
    }

    /// How long to wait after sending a packet. `is_confirmed` says whether the client has answered before.
    pub(crate) fn reply_timeout(&self, is_confirmed: bool) -> Duration {
        if is_confirmed { self.timeout } else { FIRST_REPLY_TIMEOUT }
    }

    /// How often a packet is sent again before the transfer ends.
    pub(crate) fn retransmissions_max(&self) -> u64 {
        (SILENCE_SECONDS_MAX / self.timeout.as_secs()).max(RETRANSMISSIONS_MIN)
    }
}

/// The value of `tsize`: the file's size in a write request, 0 in a read request.
pub(crate) fn requested_size(request: &TransferRequest<'_>) -> Option<u64> {
    option_value(request, "tsize", 0..=u64::MAX)
}

fn option_value(request: &TransferRequest<'_>, name: &str, valid: RangeInclusive<u64>) -> Option<u64> {
    let (_, value) =
        request.options.iter().find(|(option, _)| option.eq_ignore_ascii_case(name.as_bytes()))?;
    std::str::from_utf8(value).ok()?.parse().ok().filter(|value| valid.contains(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn acknowledged(options: &[(&str, &str)], size: Option<u64>) -> String {
        let options = options.iter().map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect();
        let request = TransferRequest { is_write: false, file_name: b"a", mode: b"octet", options };
        let packet = TransferOptions::negotiate(&request, size).acknowledgement.unwrap_or_default();
        String::from_utf8_lossy(packet.get(2..).unwrap_or_default()).replace('\0', " ")
    }

    /// Sizes are lowered to the server's limits, and unknown or invalid options are left out.
    #[test]
    fn only_accepted_options_are_acknowledged() {
        let usual = [("BlkSize", "1468"), ("tsize", "0"), ("timeout", "3"), ("windowsize", "16")];
        assert_eq!(acknowledged(&usual, Some(9)), "tsize 9 blksize 1468 timeout 3 windowsize 16 ");
        let large = [("blksize", "70000"), ("windowsize", "65535")];
        assert_eq!(acknowledged(&large, Some(9)), "blksize 65464 windowsize 1 ");
        let invalid =
            [("blksize", "7"), ("timeout", "256"), ("windowsize", "0"), ("tsize", "x"), ("multicast", "")];
        assert_eq!(acknowledged(&invalid, Some(9)), "");
        assert_eq!(acknowledged(&[("tsize", "0")], None), "");
    }
}
