//! ApiVersions, the first request of a client: which versions of which APIs the broker speaks.

use crate::codec::message;
use crate::error_code::ErrorCode;

message! {
    struct ApiVersionsRequest { client_software_name: String [3..], client_software_version: String [3..] }
    struct ApiVersionsResponse { error_code: ErrorCode, api_keys: Vec<ApiVersionRange>, throttle_time_ms: i32 [1..] }
    struct ApiVersionRange { api_key: i16, min_version: i16, max_version: i16 }
}

impl ApiVersionsRequest {
    /// Kafka's rule for the software's name and version: letters and digits, with dots and dashes inside.
    pub(crate) fn is_valid(&self, version: i16) -> bool {
        let is_valid = |text: &String| {
            !text.is_empty()
                && text.trim_matches(['.', '-']) == text
                && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-'))
        };
        version < 3 || (is_valid(&self.client_software_name) && is_valid(&self.client_software_version))
    }
}
