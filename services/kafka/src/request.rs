//! Turns a frame into a request by its header and the dispatch table, and starts the frame of its response.

use crate::api_versions::{ApiVersionRange, ApiVersionsResponse};
use crate::codec::{DecodeError, Decoder, Encoder, WireField};
use crate::dispatch::{APIS, Request};
use crate::error_code::ErrorCode;
use bytes::Bytes;

const API_VERSIONS_KEY: i16 = 18;

const LOGGED_CLIENT_ID_CHARS_MAX: usize = 100;

/// Why a frame is not a request. The connection closes without a response, as Kafka's does.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Malformed(#[from] DecodeError),
    #[error("client {client_id:?} sent {}", describe_unsupported(*.key, *.version))]
    Unsupported { key: i16, version: i16, client_id: String },
    #[error("request has {length} bytes, and services.kafka.message_bytes_max is {limit}")]
    TooLong { length: usize, limit: usize },
    #[error(
        "request is far too long, or the client speaks another protocol, such as TLS or HTTP; length: {0}"
    )]
    ImplausibleLength(i32),
}

/// Why a frame could not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FrameError {
    #[error(transparent)]
    Refused(#[from] RequestError),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    TimedOut(#[from] tokio::time::error::Elapsed),
    /// The frame got no memory, as when a client that has not authenticated sends a large one.
    #[error("{0}")]
    NotAdmitted(service_host::Failure),
}

impl From<DecodeError> for FrameError {
    fn from(error: DecodeError) -> Self {
        Self::Refused(error.into())
    }
}

fn describe_unsupported(key: i16, version: i16) -> String {
    let Some(api) = APIS.iter().find(|api| api.key == key) else {
        return format!("a request with the unsupported API key {key}");
    };
    format!(
        "{} version {version}; the broker supports {} to {}",
        api.name,
        api.versions.start(),
        api.versions.end()
    )
}

pub(crate) struct RequestHeader {
    key: i16,
    pub(crate) version: i16,
    is_flexible: bool,
    correlation_id: i32,
    pub(crate) client_id: String,
}

impl RequestHeader {
    /// Whether a late copy of the request would do harm. `OffsetCommit` would move offsets back, and the requests of
    /// transactions, which do not name their transaction, would reach the producer's next one. `JoinGroup` and `LeaveGroup`
    /// would fence a static member, and deletions and changes of settings would undo what came after them.
    /// `ConsumerGroupHeartbeat` would remove a member that has joined again, or restore its old subscription.
    pub(crate) fn must_be_recent(&self) -> bool {
        matches!(self.key, 8 | 11 | 13 | 19..=22 | 24..=26 | 28 | 33 | 42 | 44 | 47 | 68)
    }

    /// Rate limits delay `Produce` and `Fetch`, as Kafka's quotas do, and never a group's heartbeats.
    pub(crate) fn is_rate_limited(&self) -> bool {
        matches!(self.key, 0 | 1)
    }

    pub(crate) fn api_name(&self) -> &'static str {
        APIS.iter().find(|api| api.key == self.key).map_or("other", |api| api.name)
    }

    /// `Fetch` waits for records, and `JoinGroup` and `SyncGroup` for other members.
    pub(crate) fn is_long_poll(&self) -> bool {
        matches!(self.key, 1 | 11 | 14)
    }

    /// An encoder that holds the response's header.
    pub(crate) fn start_response(&self) -> Encoder {
        let mut encoder = Encoder::new(self.version, self.is_flexible);
        self.correlation_id.encode(&mut encoder);
        // A client must be able to read this response before it knows which versions the broker speaks.
        if self.key != API_VERSIONS_KEY {
            encoder.put_no_tagged_fields();
        }
        encoder
    }
}

/// Decodes a frame without its length prefix.
pub(crate) fn decode_request(frame: Bytes) -> Result<(RequestHeader, Request), RequestError> {
    let mut decoder = Decoder::new(frame, 0, false);
    let (key, version) = (i16::decode(&mut decoder)?, i16::decode(&mut decoder)?);
    let correlation_id = i32::decode(&mut decoder)?;
    let client_id = Option::<String>::decode(&mut decoder)?.unwrap_or_default();
    let header = RequestHeader { key, version: 0, is_flexible: false, correlation_id, client_id };
    match APIS.iter().find(|api| api.key == key && api.versions.contains(&version)) {
        Some(api) => {
            let is_flexible = version >= api.first_flexible_version;
            let mut decoder = decoder.with_version(version, is_flexible);
            decoder.skip_tagged_fields()?;
            Ok((RequestHeader { version, is_flexible, ..header }, (api.decode)(&mut decoder)?))
        }
        // The response has version 0, and tells the client which version to try next.
        None if key == API_VERSIONS_KEY => Ok((header, Request::ApiVersions(None))),
        None => {
            let client_id = header.client_id.chars().take(LOGGED_CLIENT_ID_CHARS_MAX).collect();
            Err(RequestError::Unsupported { key, version, client_id })
        }
    }
}

/// The response to ApiVersions.
pub(crate) fn supported_versions(error_code: ErrorCode) -> ApiVersionsResponse {
    let ranges = APIS.iter().map(|api| ApiVersionRange {
        api_key: api.key,
        min_version: *api.versions.start(),
        max_version: *api.versions.end(),
    });
    ApiVersionsResponse { error_code, api_keys: ranges.collect(), throttle_time_ms: 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::vec;
    use proptest::prelude::*;

    /// Every version of every API, with a header whose client id is null.
    fn headers() -> impl Iterator<Item = Vec<u8>> {
        APIS.iter().flat_map(|api| {
            let header =
                |version: i16| [&api.key.to_be_bytes()[..], &version.to_be_bytes(), b"corr\xff\xff"].concat();
            api.versions.clone().map(header)
        })
    }

    /// Mostly small numbers in both encodings, so that decoding gets past the first length prefix.
    fn body() -> impl Strategy<Value = Vec<u8>> {
        let piece = prop_oneof![
            4 => (0..3_u8).prop_map(|number| vec![number]),
            2 => (-1..3_i16).prop_map(|number| number.to_be_bytes().to_vec()),
            4 => (-1..3_i32).prop_map(|number| number.to_be_bytes().to_vec()),
            1 => vec(any::<u8>(), 1..6),
        ];
        vec(piece, 0..60).prop_map(|pieces| pieces.concat())
    }

    /// The log line for an unsupported version names the client, the API and the versions that would work.
    #[test]
    fn an_unsupported_version_is_explained() {
        let error = decode_request(Bytes::from_static(b"\0\x01\0\x02corr\0\x03old")).err().unwrap();
        assert_eq!(error.to_string(), r#"client "old" sent Fetch version 2; the broker supports 4 to 13"#);
    }

    /// The table has one row per key, in order.
    #[test]
    fn keys_are_unique() {
        assert!(APIS.is_sorted_by(|first, second| first.key < second.key));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(500))]

        /// No body makes the decoder of any version of any API panic.
        #[test]
        fn decoding_never_panics(body in body()) {
            drop(decode_request(body.clone().into()));
            for header in headers() {
                let decoded = decode_request([&header[..], &body].concat().into());
                let is_unsupported = matches!(decoded, Err(RequestError::Unsupported { .. }));
                prop_assert!(!is_unsupported);
            }
        }
    }
}
