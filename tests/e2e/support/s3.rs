//! S3 requests with signature version 4, for paths that need no escaping.

use hmac::{Hmac, KeyInit, Mac};
use reqwest::{Method, RequestBuilder};
use sha2::{Digest, Sha256};
use tests::http;

#[derive(Clone, Default)]
pub struct S3Key {
    pub id: String,
    pub secret: String,
}

impl S3Key {
    /// A request that is signed at the Unix time `now_ms`. A query in `path` must be in canonical form, as in `?uploads=`.
    pub fn request(&self, method: Method, host: &str, path: &str, now_ms: i64) -> RequestBuilder {
        let time =
            jiff::Timestamp::from_millisecond(now_ms).expect("a time").strftime("%Y%m%dT%H%M%SZ").to_string();
        let (scope, payload) = (format!("{}/us-east-1/s3/aws4_request", &time[..8]), "UNSIGNED-PAYLOAD");
        let names = "host;x-amz-content-sha256;x-amz-date";
        let headers = format!("host:{host}\nx-amz-content-sha256:{payload}\nx-amz-date:{time}\n");
        let (resource, query) = path.split_once('?').unwrap_or((path, ""));
        let canonical = format!("{method}\n{resource}\n{query}\n{headers}\n{names}\n{payload}");
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{}", hex(&Sha256::digest(canonical)));
        let secret = format!("AWS4{}", self.secret).into_bytes();
        let signature =
            hex(&scope.split('/').chain([signed.as_str()]).fold(secret, |key, part| hmac(&key, part)));
        let authorization = format!(
            "AWS4-HMAC-SHA256 Credential={}/{scope}, SignedHeaders={names}, Signature={signature}",
            self.id
        );
        let request =
            http().request(method, format!("http://{host}{path}")).header("authorization", authorization);
        request.header("x-amz-content-sha256", payload).header("x-amz-date", time)
    }
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    let mac = Hmac::<Sha256>::new_from_slice(key).expect("a key of any length");
    mac.chain_update(text).finalize().into_bytes().to_vec()
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
