//! Signatures, checked against the examples in Amazon's S3 documentation.

use super::post_policy::{Policy, parse_signature};
use super::signature::Validity;
use super::*;
use crate::testing::header_map;
use axum::http::Request;
use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use common::btree::CollectBTree;
use proptest::prelude::*;
use std::collections::BTreeMap;

/// The secret key of the documentation's examples.
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";

/// The beginning of the `Authorization` header of its examples for version 4.
pub(crate) const V4_AUTHORIZATION: &str =
    "authorization: AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request";

/// Their time.
const SIGNED_S: i64 = 1_369_353_600;

const V4_HEADERS: &str = "host: examplebucket.s3.amazonaws.com\nx-amz-date: 20130524T000000Z\n\
    x-amz-content-sha256: e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";

const V4_URL: &str = "GET /test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256\
    &X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2Faws4_request&X-Amz-Date=20130524T000000Z\
    &X-Amz-Expires=86400&X-Amz-SignedHeaders=host\
    &X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404\n\
    host: examplebucket.s3.amazonaws.com";

const V2_HEADER: &str = "GET /photos/puppy.jpg\ndate: Tue, 27 Mar 2007 19:36:42 +0000\n\
    authorization: AWS AKIAIOSFODNN7EXAMPLE:bWq2s1WEIj+Ydj0vQ697zp+IXMU=";

const V2_URL: &str = "GET /johnsmith/photos/puppy.jpg?AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE\
    &Signature=NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D&Expires=1175139620";

/// Parses a method and a target, followed by lines of headers.
pub(crate) fn head(request: &str) -> Parts {
    let (line, headers) = request.split_once('\n').unwrap_or((request, ""));
    let (method, uri) = line.split_once(' ').unwrap();
    let mut head = Request::builder().method(method).uri(uri).body(()).unwrap().into_parts().0;
    head.headers = header_map(headers);
    head
}

fn parse_claim(head: &Parts, host_bucket: Option<&str>) -> Result<Option<UnverifiedSignature>, S3Error> {
    UnverifiedSignature::parse(head, &Query::parse(head.uri.query().unwrap_or_default())?, host_bucket)
}

/// The sender of a request that is unsigned, or signed with the examples' key.
pub(crate) fn sender(head: &Parts) -> AuthenticatedCaller {
    let claim = parse_claim(head, None).unwrap();
    let chunk_verifier = claim.and_then(|claim| claim.proof.verify(SECRET).unwrap().chunk_verifier);
    AuthenticatedCaller { caller: Caller::Anybody, authorizer: None, chunk_verifier }
}

fn verify(request: &str, host_bucket: Option<&str>) -> Result<Validity, ErrorCode> {
    let claim = parse_claim(&head(request), host_bucket).map_err(|error| error.code)?.unwrap();
    assert!(claim.proof.verify("another secret").is_none());
    if claim.proof.verify(SECRET).is_some() {
        Ok(claim.validity)
    } else {
        Err(claim.proof.mismatch_error().code)
    }
}

fn v4_get() -> String {
    format!(
        "GET /test.txt\nrange: bytes=0-9\n{V4_HEADERS}\n{V4_AUTHORIZATION},SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,\
         Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"
    )
}

#[test]
fn version_4_examples_verify() {
    let listing = |query: &str, signature: &str| {
        format!(
            "GET /?{query}\n{V4_HEADERS}\n{V4_AUTHORIZATION}, SignedHeaders=host;x-amz-content-sha256;x-amz-date, Signature={signature}"
        )
    };
    let put = format!(
        "PUT /test$file.text\nhost: examplebucket.s3.amazonaws.com\ndate: Fri, 24 May 2013 00:00:00 GMT\n\
         x-amz-date: 20130524T000000Z\nx-amz-storage-class: REDUCED_REDUNDANCY\n\
         x-amz-content-sha256: 44ce7dd67c959e0d3524ffac1771dfbba87d2b6b4b4e99e42034a8b803f8b072\n\
         {V4_AUTHORIZATION},SignedHeaders=date;host;x-amz-content-sha256;x-amz-date;x-amz-storage-class,\
         Signature=98ad721746da40c64f1a55b78f14c238d841ea1380cd77a1b5971af0ece108bd"
    );
    for request in [
        v4_get(),
        v4_get().replace("/test.txt", "/%74est.txt"),
        put,
        listing("lifecycle", "fea454ca298b7da1c68078a5d1bdbfbbe0d65c699e0f91ac7a200a0136783543"),
        listing("prefix=J&max-keys=2", "34b48302e7b5fa45bde8084f4b7868a86f0a534bc59db6670ed5711ef69dc6f7"),
        V4_URL.to_owned(),
    ] {
        assert_eq!(verify(&request, None).err(), None, "{request}");
    }
}

/// A signature fits only its own request, and no header that changes the operation can be added.
#[test]
fn changed_requests_are_refused() {
    use ErrorCode::*;
    let get = v4_get();
    for (request, from, to, code) in [
        (get.as_str(), "GET", "DELETE", SignatureDoesNotMatch),
        (&get, "/test.txt", "/a/../test.txt", SignatureDoesNotMatch),
        (&get, "/test.txt", "/test.txt?acl", SignatureDoesNotMatch),
        (&get, "0-9", "0-8", SignatureDoesNotMatch),
        (&get, "bdb41", "", SignatureDoesNotMatch),
        (&get, "=host;", "=", AccessDenied),
        (&get, "=host;", "=host;host;", AuthorizationHeaderMalformed),
        (&get, "/s3/", "/sts/", AuthorizationHeaderMalformed),
        (&get, "/20130524/", "/20130525/", AuthorizationHeaderMalformed),
        (&get, "/test.txt", "/test.txt?Signature=a", InvalidArgument),
        (V4_URL, "\nhost", "\nx-amz-copy-source: a/b\nhost", AccessDenied),
        (V4_URL, "host: example", "host: other", SignatureDoesNotMatch),
        (V4_URL, "86400", "86401", SignatureDoesNotMatch),
        (V4_URL, "86400", "604801", AuthorizationQueryParametersError),
        (V2_URL, "620", "621", SignatureDoesNotMatch),
        (V2_URL, "620", "620&acl", SignatureDoesNotMatch),
        (V2_URL, "620", "620&X-Amz-Copy-Source=a/b", SignatureDoesNotMatch),
        (V2_URL, "620", "620\nx-amz-copy-source: a/b", SignatureDoesNotMatch),
    ] {
        assert_eq!(verify(&request.replace(from, to), None).err(), Some(code), "{from} -> {to}");
    }
}

/// Version 2 does not sign the host, but it signs the bucket that the host names.
#[test]
fn version_2_examples_verify() {
    assert_eq!(verify(V2_HEADER, Some("johnsmith")).err(), None);
    assert_eq!(verify(V2_URL, None).err(), None);
    assert_eq!(verify(V2_HEADER, Some("other")).err(), Some(ErrorCode::SignatureDoesNotMatch));
    assert_eq!(verify(V2_URL, Some("other")).err(), Some(ErrorCode::SignatureDoesNotMatch));
}

#[test]
fn signatures_are_valid_for_a_limited_time() {
    let code =
        |request: &str, now_s| verify(request, None).unwrap().check(now_s).err().map(|error| error.code);
    let (skewed, denied) = (Some(ErrorCode::RequestTimeTooSkewed), Some(ErrorCode::AccessDenied));
    assert_eq!(
        [-901, -900, 900, 901].map(|age_s| code(&v4_get(), SIGNED_S + age_s)),
        [skewed, None, None, skewed]
    );
    assert_eq!(
        [-901, -900, 86_400, 86_401].map(|age_s| code(V4_URL, SIGNED_S + age_s)),
        [denied, None, None, denied]
    );
    assert_eq!([1_175_139_620, 1_175_139_621].map(|now_s| code(V2_URL, now_s)), [None, denied]);
}

fn form(fields: &[(&str, &str)]) -> BTreeMap<String, String> {
    fields.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect_map()
}

/// A form passes only if its bucket and every field meet a condition.
#[test]
fn policies_limit_forms() {
    let policy = r#"{"expiration": "2013-05-24T00:00:00.000Z", "conditions": [{"bucket": "b"}, ["starts-with", "$key", "in/"],
        ["starts-with", "$Content-Type", "image/"], ["content-length-range", 1, "90"], ["content-length-range", 0, 99]]}"#;
    let policy = Policy::parse(&BASE64.encode(policy)).unwrap();
    assert_eq!(policy.length_range, 1..=90);
    let passes = |change, bucket, now_s| {
        policy.check(&form(&[("key", "in/a"), ("content-type", "image/png"), change]), bucket, now_s).is_ok()
    };
    assert!(passes(("x-ignore-a", "1"), "b", SIGNED_S));
    assert!(!passes(("x-ignore-a", "1"), "b", SIGNED_S + 1) && !passes(("bucket", "b"), "other", SIGNED_S));
    for change in [("key", "out/a"), ("content-type", "image/png,text/html"), ("x-amz-meta-a", "1")] {
        assert!(!passes(change, "b", SIGNED_S), "{change:?}");
    }
}

/// Credentials without a policy are an error, because no condition would limit the form.
#[test]
fn a_signed_form_needs_a_policy() {
    assert!(parse_signature(&form(&[("key", "a")])).unwrap().is_none());
    assert!(parse_signature(&form(&[("awsaccesskeyid", "a"), ("signature", "b")])).is_err());
}

proptest! {
    #[test]
    fn damaged_signatures_do_not_panic(index in 0..4_usize, at: prop::sample::Index, damage in "[-/=,;:&%+TZa-f0-9]{0,20}", cut in 0..20_usize) {
        let request = [v4_get(), V4_URL.to_owned(), V2_HEADER.to_owned(), V2_URL.to_owned()][index].clone();
        let mut head = head(&request);
        let splice = |text: &str| {
            let at = at.index(text.len());
            format!("{}{damage}{}", &text[..at], &text[(at + cut).min(text.len())..])
        };
        for name in ["authorization", "x-amz-date", "date"] {
            if let Some(value) = head.headers.get_mut(name).filter(|_| name.len() % 2 == cut % 2) {
                *value = splice(value.to_str().unwrap()).parse().unwrap();
            }
        }
        if let Some(query) = head.uri.query() {
            head.uri = format!("/a?{}", splice(query)).parse().unwrap();
        }
        if let Ok(Some(claim)) = parse_claim(&head, None) {
            drop((claim.proof.verify(SECRET), claim.validity.check(SIGNED_S)));
        }
    }

    #[test]
    fn any_policy_is_parsed_or_refused(items in prop::collection::vec(r#""eq"|"\$a"|"content-length-range"|-1|7|\{\}|null"#, 0..5)) {
        let policy = format!(r#"{{"expiration": "2013-05-24T00:00:00Z", "conditions": [[{}]]}}"#, items.join(","));
        if let Ok(policy) = Policy::parse(&BASE64.encode(policy)) {
            prop_assert!(policy.check(&form(&[]), "b", 0).is_err(), "no condition names the bucket");
        }
    }
}
