//! The body of the receipt that the [pipeline](super::receipts) keeps for a request. Variants are only added at the end.
//!
//! A response may hold a secret, such as a new token, which logs, snapshots and backups must not reveal. It is therefore encrypted
//! with AES-256-GCM, under a key from what only its caller has: the credentials and the idempotency key.

use crate::http::body_digest::BodyDigest;
use crate::http::response::Response;
use aws_lc_rs::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use bincode::{Decode, Encode};
use bytes::Bytes;
use http_body_util::Full;
use hyper::HeaderMap;
use hyper::http::response::Parts;
use rand::Rng;
use sha2::{Digest, Sha256};

/// Names the format in the derivation of its keys.
const PURPOSE: &str = "flotilla stored response 1";

/// How far a request has come.
#[derive(Debug, Encode, Decode)]
pub(super) enum RequestState {
    /// An attempt with this random id has begun, at this time of day.
    Running { attempt: u64, since_ms: u64 },
    /// It has failed, and may have taken effect.
    InDoubt,
    /// `sealed` is an encrypted [`StoredResponse`].
    Answered { nonce: [u8; NONCE_LEN], sealed: Vec<u8> },
}

#[derive(Debug, PartialEq, Eq, Encode, Decode)]
pub(super) struct StoredResponse {
    /// `None` if the handler has not read all of the request's body.
    pub(super) request_body: Option<BodyDigest>,
    status: u16,
    headers: Vec<(String, Vec<u8>)>,
    body: Vec<u8>,
}

impl StoredResponse {
    pub(super) fn new(request_body: Option<BodyDigest>, head: &Parts, body: &[u8]) -> Self {
        let headers = head.headers.iter().map(|(name, value)| (name.to_string(), value.as_bytes().to_vec()));
        Self { request_body, status: head.status.as_u16(), headers: headers.collect(), body: body.to_vec() }
    }

    /// Encrypts it for the sender of a request with these headers.
    pub(super) fn seal(&self, request: &HeaderMap) -> Option<RequestState> {
        let (mut nonce, mut sealed) = ([0_u8; NONCE_LEN], proto::encode(self));
        raftstore::random().fill_bytes(&mut nonce);
        cipher(request)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut sealed)
            .ok()?;
        Some(RequestState::Answered { nonce, sealed })
    }

    /// `None` for other credentials.
    pub(super) fn open(nonce: [u8; NONCE_LEN], sealed: &mut [u8], request: &HeaderMap) -> Option<Self> {
        let bytes =
            cipher(request).open_in_place(Nonce::assume_unique_for_key(nonce), Aad::empty(), sealed).ok()?;
        proto::decode(bytes).ok()
    }

    pub(super) fn into_response(self) -> Option<Response> {
        let builder = hyper::Response::builder().status(self.status);
        let builder =
            self.headers.into_iter().fold(builder, |builder, (name, value)| builder.header(name, value));
        builder.body(Full::new(Bytes::from(self.body))).ok()
    }
}

fn cipher(request: &HeaderMap) -> LessSafeKey {
    let header = |name: &'static str| request.get(name).map(|value| value.as_bytes());
    let credentials =
        header("authorization").or_else(|| access::token_from_headers(header).map(str::as_bytes));
    let key: [u8; 32] =
        Sha256::digest(proto::encode(&(PURPOSE, credentials, header("idempotency-key")))).into();
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, &key).expect("AES-256 takes a key of 32 bytes"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::{AUTHORIZATION, HeaderValue};

    fn response(body: &[u8]) -> StoredResponse {
        StoredResponse {
            request_body: None,
            status: 201,
            headers: vec![("a".into(), vec![7])],
            body: body.to_vec(),
        }
    }

    /// A stored response shows nothing of its body, and opens only with the credentials of its request.
    #[test]
    fn only_its_caller_reads_a_response() {
        let [mine, yours]: [HeaderMap; 2] = ["Bearer mine", "Bearer yours"]
            .map(|token| [(AUTHORIZATION, HeaderValue::from_static(token))].into_iter().collect());
        let Some(RequestState::Answered { nonce, mut sealed }) = response(b"new secret").seal(&mine) else {
            panic!("the response was not sealed")
        };
        assert!(sealed.windows(10).all(|bytes| bytes != b"new secret"));
        assert_eq!(StoredResponse::open(nonce, &mut sealed.clone(), &yours), None);
        assert_eq!(StoredResponse::open(nonce, &mut sealed, &mine), Some(response(b"new secret")));
    }

    /// States and responses keep their bytes.
    #[test]
    fn golden_states() {
        assert_eq!(proto::encode(&RequestState::Running { attempt: 7, since_ms: 9 }), [1, 0, 7, 9]);
        assert_eq!(proto::encode(&RequestState::InDoubt), [1, 1]);
        let answered = RequestState::Answered { nonce: [3; NONCE_LEN], sealed: vec![4] };
        assert_eq!(proto::encode(&answered), [vec![1_u8, 2], vec![3; 12], vec![1, 4]].concat());
        assert_eq!(proto::encode(&response(b"b")), [1, 0, 201, 1, 1, b'a', 1, 7, 1, b'b']);
        assert_eq!(
            proto::encode(&BodyDigest { length: 5, hash: [3; 16] }),
            [vec![1_u8, 5], vec![3; 16]].concat()
        );
    }
}
