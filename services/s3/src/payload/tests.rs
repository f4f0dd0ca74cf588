//! Bodies in every form. The signed ones are the examples in Amazon's S3 documentation.

use super::*;
use crate::auth::tests::{V4_AUTHORIZATION, head, sender};
use futures_util::{FutureExt, stream};
use proptest::prelude::*;

const UNSIGNED: &str = "PUT /b/k\nx-amz-content-sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER\n\
    x-amz-trailer: x-amz-checksum-crc32\nx-amz-decoded-content-length: 9";

const UNSIGNED_BODY: &str = "4\r\n1234\r\n5\r\n56789\r\n0\r\nx-amz-checksum-crc32:y/Q5Jg==\r\n\r\n";

const EXAMPLE: &str = "PUT /examplebucket/chunkObject.txt\nhost: s3.amazonaws.com\nx-amz-date: 20130524T000000Z\n\
    x-amz-storage-class: REDUCED_REDUNDANCY\ncontent-encoding: aws-chunked\nx-amz-decoded-content-length: 66560";

fn payload(request: &str, pieces: Vec<io::Result<Vec<u8>>>) -> Result<Payload, S3Error> {
    let head = head(request);
    Payload::new(&head, Body::from_stream(stream::iter(pieces)), &sender(&head))
}

/// The data and the checksum of a body that arrives in pieces of this size.
fn read(request: &str, body: &str, piece_bytes: usize) -> Result<(Bytes, Option<String>), ErrorCode> {
    let pieces = body.as_bytes().chunks(piece_bytes).map(|piece| Ok(piece.to_vec())).collect();
    let mut payload = payload(request, pieces).map_err(|error| error.code)?;
    let data = payload.read_to_end(1 << 20).now_or_never().unwrap().map_err(|error| error.code)?;
    Ok((data, payload.checksum().map(|checksum| checksum.to_string())))
}

fn example_chunks([first, second, last]: [&str; 3]) -> [String; 3] {
    [
        format!("10000;chunk-signature={first}\r\n{}\r\n", "a".repeat(65_536)),
        format!("400;chunk-signature={second}\r\n{}\r\n", "a".repeat(1_024)),
        format!("0;chunk-signature={last}\r\n"),
    ]
}

/// Signed chunks verify, and none can be changed, left out or stripped of its signature.
#[test]
fn signed_chunks_form_a_chain() {
    let request = format!(
        "{EXAMPLE}\ncontent-length: 66824\nx-amz-content-sha256: STREAMING-AWS4-HMAC-SHA256-PAYLOAD\n{V4_AUTHORIZATION},\
         SignedHeaders=content-encoding;content-length;host;x-amz-content-sha256;x-amz-date;x-amz-decoded-content-length;\
         x-amz-storage-class,Signature=4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9"
    );
    let [first, second, last] = example_chunks([
        "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648",
        "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497",
        "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9",
    ]);
    let body = format!("{first}{second}{last}\r\n");
    for piece_bytes in [7, 4_096, body.len()] {
        assert_eq!(read(&request, &body, piece_bytes), Ok(("a".repeat(66_560).into(), None)));
    }
    for damaged in [
        body.replacen("aaa", "aba", 1),
        format!("{second}{first}{last}"),
        format!("{first}{last}"),
        format!("{first}{second}0\r\n\r\n"),
    ] {
        assert_eq!(read(&request, &damaged, 4_096).err(), Some(ErrorCode::SignatureDoesNotMatch));
    }
    assert_eq!(read(&request, &format!("{first}{second}"), 4_096).err(), Some(ErrorCode::IncompleteBody));
}

#[test]
fn signed_trailers_verify() {
    let request = format!(
        "{EXAMPLE}\nx-amz-trailer: x-amz-checksum-crc32c\nx-amz-content-sha256: STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER\n\
         {V4_AUTHORIZATION},SignedHeaders=content-encoding;host;x-amz-content-sha256;x-amz-date;x-amz-decoded-content-length;\
         x-amz-storage-class;x-amz-trailer,Signature=106e2a8a18243abcf37539882f36619c00e2dfc72633413f02d3b74544bfeb8e"
    );
    let chunks = example_chunks([
        "b474d8862b1487a5145d686f57f013e54db672cee1c953b3010fb58501ef5aa2",
        "1c1344b170168f8e65b41376b44b20fe354e373826ccbbe2c1d40a8cae51e5c7",
        "2ca2aba2005185cf7159c6277faf83795951dd77a3a99e6e65d5c9f85863f992",
    ]);
    let signature =
        "x-amz-trailer-signature:d81f82fc3505edab99d459891051a732e8730629a2e4a59689829ca17fe2e435\r\n";
    let checksum = |end: &str| {
        let body = format!("{}x-amz-checksum-crc32c:sOO8/Q=={end}\r\n", chunks.concat());
        read(&request, &body, 4_096).map(|(_, checksum)| checksum.unwrap())
    };
    assert_eq!(checksum(&format!("\r\n{signature}")), Ok("sOO8/Q==".to_owned()));
    // MinIO's Go client ends the checksum's line twice.
    assert_eq!(checksum(&format!("\n\r\n{signature}")), Ok("sOO8/Q==".to_owned()));
    assert_eq!(checksum("\r\n"), Err(ErrorCode::SignatureDoesNotMatch));
}

#[test]
fn damaged_chunks_are_refused() {
    use ErrorCode::*;
    for (from, to, code) in [
        ("1234", "1235", BadDigest),
        ("4\r\n1234", "3\r\n1234", IncompleteBody),
        ("4\r\n1234", "3\r\n123", IncompleteBody),
        ("4\r\n1234", "5\r\n01234", IncompleteBody),
        ("4\r\n", &format!("{}4\r\n", "0".repeat(2_000)), IncompleteBody),
        ("x-amz-checksum-crc32:y/Q5Jg==\r\n", "", MalformedTrailerError),
        ("crc32", "crc32c", MalformedTrailerError),
    ] {
        assert_eq!(read(UNSIGNED, &UNSIGNED_BODY.replacen(from, to, 1), 3).err(), Some(code), "{to}");
    }
}

/// Each header that describes a plain body is checked.
#[test]
fn plain_bodies_match_their_headers() {
    use ErrorCode::*;
    for (header, code) in [
        (
            "x-amz-content-sha256: 15e2b0d3c33891ebb0f1ef609ec419420c20e320ce94c65fbc8c3312448eb225",
            XAmzContentSHA256Mismatch,
        ),
        ("x-amz-checksum-crc64nvme: rosUhgp5mIg=", BadDigest),
        ("content-md5: JfnnlDI7RTiF9RgfG2JNCw==", BadDigest),
        ("content-length: 9", IncompleteBody),
    ] {
        let request = format!("PUT /b/k\n{header}");
        assert_eq!(read(&request, "123456789", 2).unwrap().0, "123456789");
        assert_eq!(read(&request, "12345678", 2).err(), Some(code), "{header}");
    }
    let encoded = "PUT /b/k\ncontent-encoding: gzip, aws-chunked";
    assert_eq!(read(encoded, "plain", 2).unwrap().0, "plain");
    let framed = format!("{encoded}\nx-amz-decoded-content-length: 9");
    assert_eq!(read(&framed, UNSIGNED_BODY, 2).err(), Some(InvalidRequest));
    assert_eq!(
        read("POST /b/k?uploadId=1\nx-amz-checksum-crc32: y/Q5Jg==-2", "<a/>", 2),
        Ok(("<a/>".into(), None))
    );
}

/// After a stall or a revocation, the body never passes for complete.
#[test]
fn an_interrupted_body_stays_failed() {
    let stalled = payload("PUT /b/k", vec![Err(io::ErrorKind::TimedOut.into())]).unwrap();
    let revoked = async { S3Error::new(ErrorCode::AccessDenied, "revoked") }.boxed();
    let revoked = Payload { revoked, ..payload("PUT /b/k", Vec::new()).unwrap() };
    for (mut payload, code) in [(stalled, ErrorCode::RequestTimeout), (revoked, ErrorCode::AccessDenied)] {
        assert_eq!(payload.next().now_or_never().unwrap().unwrap_err().code, code);
        assert!(payload.next().now_or_never().unwrap().is_err());
    }
}

proptest! {
    #[test]
    fn the_result_does_not_depend_on_how_the_body_is_cut(piece_bytes in 1..60_usize) {
        prop_assert_eq!(read(UNSIGNED, UNSIGNED_BODY, piece_bytes), Ok(("123456789".into(), Some("y/Q5Jg==".to_owned()))));
    }

    /// A damaged body is refused, unless its data is still right.
    #[test]
    fn damage_never_yields_other_data(at in 0..UNSIGNED_BODY.len(), cut in 0..4_usize, damage in "(\r\n|\n|0|5|ffffffffffffffff|;chunk-signature=|:|é){0,4}", piece_bytes in 1..9_usize) {
        let body = format!("{}{damage}{}", &UNSIGNED_BODY[..at], &UNSIGNED_BODY[(at + cut).min(UNSIGNED_BODY.len())..]);
        let result = read(UNSIGNED, &body, piece_bytes);
        prop_assert_eq!(result.is_ok(), read(UNSIGNED, &body, 1_000).is_ok());
        prop_assert!(result.ok().is_none_or(|(data, _)| data == "123456789"));
    }
}
