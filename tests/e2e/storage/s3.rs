//! The S3 endpoint of a real node, with unsigned requests: the response to each bad input that docs/use/files/s3.md lists. Stock
//! clients and ceph/s3-tests run from `tests/clients`.

use crate::support::{Api, ClusterExt, Connection, Payload, ShapeExt, one_node, start_with_service, until};
use reqwest::header::HeaderMap;
use tests::{Cluster, eventually};

/// The smallest part that is not the last.
const PART_BYTES_MIN: usize = 5 << 20;

/// A request with this header has only the rights of everybody.
const FOREIGN_HOST: (&str, &str) = ("host", "rebound.example");

struct Endpoint {
    address: String,
}

#[derive(Debug)]
struct S3Response {
    status: u16,
    headers: HeaderMap,
    body: String,
}

impl S3Response {
    async fn read_from(connection: Connection) -> Self {
        let body = connection.rest().await;
        let status = body.split(' ').nth(1).and_then(|status| status.parse().ok()).expect("a status");
        Self { status, headers: HeaderMap::new(), body }
    }

    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().expect("text"))
    }

    fn element(&self, name: &str) -> &str {
        let text = self.body.split_once(&format!("<{name}>")).and_then(|(_, rest)| rest.split_once('<'));
        text.map_or("", |(text, _)| text)
    }

    /// The status, followed by the error code if there is one.
    fn outcome(&self) -> String {
        format!("{} {}", self.status, self.element("Code")).trim_end().to_owned()
    }
}

impl Endpoint {
    /// Sends a request such as `GET /bucket/key`.
    async fn send(&self, line: &str, headers: &[(&str, &str)], body: impl Payload) -> S3Response {
        let reply = Api::new(&self.address).send_with(line, headers, body).await;
        S3Response { status: reply.status, body: reply.text(), headers: reply.headers }
    }

    async fn outcome(&self, line: &str) -> String {
        self.send(line, &[], "").await.outcome()
    }

    /// Sends what an HTTP client would not, closes the sending side, and reads the answer.
    async fn send_raw(&self, line: &str, headers: &str, body: &[u8]) -> S3Response {
        let mut stream = self.start_request(line, headers, body).await;
        stream.close_output().await;
        S3Response::read_from(stream).await
    }

    /// Sends the beginning of a request, and leaves the connection open.
    async fn start_request(&self, line: &str, headers: &str, body: &[u8]) -> Connection {
        let mut stream = Connection::open(&self.address).await;
        let head = format!("{line} HTTP/1.1\r\nhost: {}\r\nconnection: close\r\n{headers}\r\n", self.address);
        stream.write([head.as_bytes(), body].concat()).await;
        stream
    }
}

/// Each bad input gets its documented response and stores nothing.
#[tokio::test(flavor = "multi_thread")]
async fn bad_input_gets_the_documented_response() {
    let settings = [
        "services.s3.domain=s3.test",
        "services.s3.public_buckets=pail",
        "services.s3.message_timeout_ms=5000",
        "http.allowed_hosts=app.example",
        "chunks.bytes_max=268435456",
        "chunks.grace_ms=500",
        "chunks.sweep_interval_ms=100",
    ];
    let (cluster, ports) = start_with_service(one_node().with(&settings), "s3").await;
    let s3 = Endpoint { address: ports.address(0) };
    until("a bucket can be created", async || s3.outcome("PUT /pail").await == "200").await;
    // Its timeout runs during the other checks.
    let stalled = s3.start_request("PUT /pail/stalled", "content-length: 9\r\n", b"half").await;
    check_damaged_bodies(&s3).await;
    check_abandoned_upload(&s3, &cluster).await;
    check_unsupported_requests(&s3).await;
    check_documents(&s3).await;
    assert_eq!(s3.send("GET /pail?list-type=2", &[], "").await.element("KeyCount"), "0");
    check_keys(&s3).await;
    check_parts(&s3).await;
    check_cors(&s3).await;
    check_foreign_pages(&s3).await;
    check_unlisted_bucket(&s3).await;
    check_page_and_self_copy(&s3).await;
    assert_eq!(S3Response::read_from(stalled).await.outcome(), "400 RequestTimeout");
    assert_eq!(s3.outcome("GET /pail/stalled").await, "404 NoSuchKey");
    check_rate_limit(&s3, &cluster).await;
}

async fn check_damaged_bodies(s3: &Endpoint) {
    let zeros = "0".repeat(64);
    for (header, expected) in [
        (("content-md5", "AAAAAAAAAAAAAAAAAAAAAA=="), "400 BadDigest"),
        (("content-md5", "short"), "400 InvalidDigest"),
        (("x-amz-checksum-crc32", "AAAAAA=="), "400 BadDigest"),
        (("x-amz-content-sha256", &zeros), "400 XAmzContentSHA256Mismatch"),
    ] {
        assert_eq!(s3.send("PUT /pail/damaged", &[header], "hello").await.outcome(), expected, "{header:?}");
    }
    let in_query = "PUT /pail/damaged?content-md5=AAAAAAAAAAAAAAAAAAAAAA%3D%3D";
    assert_eq!(s3.send(in_query, &[], "hello").await.outcome(), "400 BadDigest");
    for (length, trailer, expected) in [
        ("5", "x-amz-checksum-crc32:AAAAAA==\r\n", "400 BadDigest"),
        ("5", "", "400 MalformedTrailerError"),
        ("6", "x-amz-checksum-crc32:NhCmhg==\r\n", "400 IncompleteBody"),
    ] {
        let headers = [
            ("content-encoding", "aws-chunked"),
            ("x-amz-content-sha256", "STREAMING-UNSIGNED-PAYLOAD-TRAILER"),
            ("x-amz-trailer", "x-amz-checksum-crc32"),
            ("x-amz-decoded-content-length", length),
        ];
        let body = format!("5\r\nhello\r\n0\r\n{trailer}\r\n");
        assert_eq!(s3.send("PUT /pail/damaged", &headers, body).await.outcome(), expected, "{trailer}");
    }
}

/// A client stops after more than one chunk.
async fn check_abandoned_upload(s3: &Endpoint, cluster: &Cluster) {
    let headers = format!("content-length: {}\r\n", 2 * PART_BYTES_MIN);
    let answer = s3.send_raw("PUT /pail/abandoned", &headers, &vec![b'a'; PART_BYTES_MIN]).await;
    assert_eq!(answer.outcome(), "400 IncompleteBody");
    assert_eq!(s3.outcome("GET /pail/abandoned").await, "404 NoSuchKey");
    eventually("its chunks are deleted", || async {
        let status = cluster.nodes()[0].get_json("/v1/services/chunks/local").await?;
        (status["chunks"] == 0).then_some(())
    })
    .await;
}

/// The refusals come instead of `100 Continue`, so the client never sends its body.
async fn check_unsupported_requests(s3: &Endpoint) {
    for (line, headers, expected) in [
        ("PUT /absent/key", "content-length: 9999", "404 NoSuchBucket"),
        ("PUT /pail/key", "content-length: 9999999999999999", "400 EntityTooLarge"),
        ("PUT /pail/key", "content-length: 999999999", "507 InsufficientStorage"),
        ("PUT /pail/key", "content-length: 1\r\nx-amz-server-side-encryption: AES256", "501 NotImplemented"),
        ("PUT /pail/key", "content-length: 1\r\nx-amz-acl: public-read-write", "501 NotImplemented"),
        ("PUT /pail/key?retention", "content-length: 1", "501 NotImplemented"),
        ("PUT /pail?replication", "content-length: 1", "501 NotImplemented"),
        ("DELETE /pail/key?versionId=3", "content-length: 1", "400 InvalidArgument"),
    ] {
        let answer = s3.send_raw(line, &format!("expect: 100-continue\r\n{headers}\r\n"), b"").await;
        assert_eq!(answer.outcome(), expected, "{line} {headers}");
    }
}

async fn check_documents(s3: &Endpoint) {
    let entity = "<!DOCTYPE Delete [<!ENTITY e \"key\">]><Delete><Object><Key>&e;</Key></Object></Delete>";
    let too_many = format!("<Delete>{}</Delete>", "<Object><Key>a</Key></Object>".repeat(1_001));
    for document in [entity.to_owned(), "<Delete>".repeat(10_000), too_many] {
        assert_eq!(s3.send("POST /pail?delete", &[], document).await.outcome(), "400 MalformedXML");
    }
    let answer = s3.send_raw("POST /pail?delete", "content-length: 99999999\r\n", b"").await;
    assert_eq!(answer.outcome(), "400 MaxMessageLengthExceeded");
}

/// Keys that look like paths are ordinary keys.
async fn check_keys(s3: &Endpoint) {
    let longest = "k".repeat(1_024);
    let keys = ["../up", "/a//b", "a/./b", &longest];
    for key in keys {
        assert_eq!(s3.send_raw(&format!("PUT /pail/{key}"), "content-length: 1\r\n", b"x").await.status, 200);
    }
    let listing = s3.send("GET /", &[("host", "pail.s3.test")], "").await.body;
    let listed: Vec<&str> =
        listing.split("<Key>").skip(1).filter_map(|rest| rest.split('<').next()).collect();
    assert_eq!(listed, keys);
    assert_eq!(s3.outcome(&format!("PUT /pail/{longest}k")).await, "400 KeyTooLongError");
    assert_eq!(s3.outcome("PUT /pail/a%00b").await, "400 InvalidArgument");
    assert_eq!(s3.outcome("PUT /pail/%ff").await, "400 InvalidURI");
    assert_eq!(s3.outcome("PUT /Pail").await, "400 InvalidBucketName");
    assert_eq!(s3.outcome("DELETE /pail").await, "409 BucketNotEmpty");
}

/// A refused completion leaves the upload as it was.
async fn check_parts(s3: &Endpoint) {
    let created = s3.send("POST /pail/joined?uploads", &[], "").await;
    let path = format!("/pail/joined?uploadId={}", created.element("UploadId"));
    let mut etags = Vec::new();
    for (number, body) in [(1, "a".repeat(PART_BYTES_MIN)), (2, "b".to_owned()), (3, "c".to_owned())] {
        etags.push(
            s3.send(&format!("PUT {path}&partNumber={number}"), &[], body).await.header("etag").to_owned(),
        );
    }
    assert_eq!(s3.outcome(&format!("PUT {path}&partNumber=10001")).await, "400 InvalidArgument");
    for (parts, expected) in [
        (&[(2, 2), (1, 1)][..], "400 InvalidPartOrder"),
        (&[(1, 1), (2, 2), (3, 3)], "400 EntityTooSmall"),
        (&[(1, 1), (2, 3)], "400 InvalidPart"),
        (&[(1, 1), (4, 3)], "400 InvalidPart"),
        (&[(1, 1), (3, 3)], "200"),
        // The client repeats its request because the response was lost.
        (&[(1, 1), (3, 3)], "200"),
    ] {
        let part = |(number, etag_of): &(usize, usize)| {
            format!("<Part><PartNumber>{number}</PartNumber><ETag>{}</ETag></Part>", etags[etag_of - 1])
        };
        let list: String = parts.iter().map(part).collect();
        let document = format!("<CompleteMultipartUpload>{list}</CompleteMultipartUpload>");
        assert_eq!(s3.send(&format!("POST {path}"), &[], document).await.outcome(), expected, "{parts:?}");
    }
    assert_eq!(s3.send("GET /pail/joined", &[("range", "bytes=-2")], "").await.body, "ac");
    assert_eq!(s3.outcome(&format!("PUT {path}&partNumber=1")).await, "404 NoSuchUpload");
}

/// A page of another origin needs a rule of the bucket.
async fn check_cors(s3: &Endpoint) {
    let preflight = async |origin| {
        s3.send("OPTIONS /pail/key", &[("origin", origin), ("access-control-request-method", "GET")], "")
            .await
    };
    assert_eq!(preflight("https://app.example").await.outcome(), "403 AccessForbidden");
    let rule = "<AllowedOrigin>https://*.example</AllowedOrigin><AllowedMethod>GET</AllowedMethod>";
    let document = format!("<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>");
    assert_eq!(s3.send("PUT /pail?cors", &[], document).await.status, 200);
    assert_eq!(preflight("https://app.example").await.header("access-control-allow-methods"), "GET");
    assert_eq!(preflight("https://other.test").await.status, 403);
    let answer = s3.send("GET /pail/absent", &[("origin", "https://app.example")], "").await;
    assert_eq!((answer.status, answer.header("access-control-allow-origin")), (404, "https://app.example"));
}

/// Without tokens, a page that the operator has not allowed reads what is public, and does nothing else.
async fn check_foreign_pages(s3: &Endpoint) {
    assert_eq!(s3.send("PUT /pail/open", &[("x-amz-acl", "public-read")], "a").await.status, 200);
    assert_eq!(s3.send("PUT /pail/closed", &[], "a").await.status, 200);
    let embedded_by = |page| [("sec-fetch-site", "cross-site"), ("referer", page)];
    for headers in [
        &[("origin", "https://other.example")][..],
        &[("origin", "null"), ("sec-fetch-site", "cross-site"), ("referer", "http://localhost/")],
        &[FOREIGN_HOST],
        &[("host", "s3.test"), ("sec-fetch-site", "same-site")],
        &embedded_by("https://localhost.example/"),
    ] {
        for line in ["GET /pail/open", "HEAD /pail/open"] {
            assert_eq!(s3.send(line, headers, "").await.outcome(), "200", "{line} {headers:?}");
        }
        let presigned = "GET /pail/closed?AWSAccessKeyId=a&Signature=b&Expires=9999999999";
        for line in
            [presigned, "GET /pail/absent", "GET /pail", "GET /", "PUT /pail/open", "POST /pail?delete"]
        {
            assert_eq!(s3.send(line, headers, "").await.outcome(), "403 AccessDenied", "{line} {headers:?}");
        }
    }
    for headers in ["https://app.example/a", "http://localhost:3000/"].map(embedded_by) {
        assert_eq!(s3.send("GET /pail/closed", &headers, "").await.status, 200);
        assert_eq!(s3.send("PUT /pail/closed", &headers, "").await.status, 403);
    }
}

/// A bucket that the operator has not listed takes uploads with `public-read`, and stays private.
async fn check_unlisted_bucket(s3: &Endpoint) {
    assert_eq!(s3.outcome("PUT /vault").await, "200");
    assert_eq!(s3.send("PUT /vault/open", &[("x-amz-acl", "public-read")], "a").await.status, 200);
    assert_eq!(s3.send("GET /vault/open", &[FOREIGN_HOST], "").await.outcome(), "403 AccessDenied");
    let policy = r#"{"Statement": {"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject",
        "Resource": "arn:aws:s3:::vault/*"}}"#;
    let refusal = s3.send("PUT /vault?policy", &[], policy).await;
    assert!(refusal.status == 403 && refusal.body.contains("public_buckets"), "{refusal:?}");
}

/// Requests that read a bucket count against the rate limit, even if they are refused then.
async fn check_rate_limit(s3: &Endpoint, cluster: &Cluster) {
    cluster.flotilla(0, &["rate-limit", "create", "--space", "s3", "1"]).await;
    let page = [("origin", "https://other.test"), ("access-control-request-method", "PUT")];
    for (line, headers) in [
        ("GET /pail/closed", &[FOREIGN_HOST][..]),
        ("PUT /pail/closed", &page),
        ("OPTIONS /pail/closed", &page),
    ] {
        until(line, async || s3.send(line, headers, "").await.outcome() == "503 SlowDown").await;
    }
}

/// A page is served in a sandbox, and a copy onto itself never undoes a concurrent write.
async fn check_page_and_self_copy(s3: &Endpoint) {
    let put = "PUT /pail/page";
    assert_eq!(s3.send(put, &[("content-type", "text/html")], "a".repeat(1 << 20)).await.status, 200);
    let page = s3.send("GET /pail/page", &[], "").await;
    assert!(page.header("content-security-policy").starts_with("sandbox;"));
    assert_eq!(page.header("x-content-type-options"), "nosniff");
    let copy = [("x-amz-copy-source", "/pail/page"), ("x-amz-checksum-algorithm", "CRC32")];
    assert_eq!(s3.send(put, &copy, "").await.outcome(), "200");
    let (_, written) = tokio::join!(s3.send(put, &copy, ""), s3.send(put, &[], "new"));
    assert_eq!(written.status, 200);
    assert!(s3.send("GET /pail/page", &[], "").await.body == "new");
}
