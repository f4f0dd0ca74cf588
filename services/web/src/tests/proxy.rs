//! Proxy rules, against an origin on loopback whose every byte the test writes.

use crate::body::ConnectionMemory;
use crate::egress::EgressPolicy;
use crate::folder::FolderSite;
use crate::proxy::Proxy;
use crate::serve::{ConnectionPeer, SiteSource, WebConnection};
use crate::warnings::BoundedWarnings;
use futures_util::FutureExt;
use service_host::OperationMetrics;
use std::net::Ipv4Addr;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream, duplex};
use tokio::net::{TcpListener, TcpStream};

/// A browser's connection to a site whose `/api/*` goes to `origin` under the name `host`.
async fn connect(host: &str, is_allowed: bool) -> (DuplexStream, TcpListener) {
    let origin = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let (address, folder) =
        (origin.local_addr().expect("an address"), tempfile::tempdir().expect("a folder"));
    let rules = format!("/api/* http://{host}:{}/v1/:splat 200\n/moved /api 307", address.port());
    std::fs::write(folder.path().join("_redirects"), rules).expect("written");
    let source = SiteSource::Folder(Arc::new(
        FolderSite::open(folder.path(), &mut BoundedWarnings::default()).expect("a site"),
    ));
    let allow = if is_allowed { address.to_string() } else { String::new() };
    let proxy = Proxy::new(
        EgressPolicy::new(allow.parse().expect("a setting"), None),
        &service_host::RequestMemory::default(),
    );
    let (browser, server) = duplex(64 << 10);
    common::task::spawn(async move {
        let (peer, _folder) =
            (ConnectionPeer { address: Ipv4Addr::new(192, 0, 2, 7).into(), is_encrypted: false }, folder);
        WebConnection::new(
            &source,
            &proxy,
            &OperationMetrics::default(),
            server,
            peer,
            ConnectionMemory::default(),
        )
        .run()
        .await
    });
    (browser, origin)
}

async fn accept(origin: &TcpListener) -> TcpStream {
    origin.accept().await.expect("a connection").0
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), text: &str) {
    stream.write_all(text.as_bytes()).await.expect("sent");
}

async fn read_until(stream: &mut (impl AsyncRead + Unpin), end: &str) -> String {
    let mut text = String::new();
    while !text.ends_with(end) {
        text.push(stream.read_u8().await.unwrap_or_else(|error| panic!("{error} after {text:?}")).into());
    }
    text
}

async fn read_rest(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).await.expect("text");
    text
}

/// The origin gets the method, the encoded target and its own credentials, but no token and nothing about the connection; the
/// browser gets the origin's redirect and compressed bytes as they are, and can go on.
#[tokio::test]
async fn headers_pass_and_tokens_do_not() {
    let (mut browser, origin) = connect("localhost", true).await;
    let token = format!("fl_ci_{}", "a7".repeat(32));
    let headers = format!(
        "Host: site.test\r\nAuthorization: Bearer {token}\r\nAuthorization: Basic b3du\r\nX-Consul-Token: {token}\r\n\
         Cookie: a=1; flotilla_token=x; b=2\r\nConnection: x-hop\r\nX-Hop: 1\r\nProxy-Authorization: x\r\nTE: trailers\r\n\
         X-Forwarded-Host: forged\r\nExpect: 100-continue\r\nContent-Length: 4"
    );
    send(&mut browser, &format!("PATCH /api/a%2Fb%20c?token={token}&q=%26 HTTP/1.1\r\n{headers}\r\n\r\n"))
        .await;
    assert_eq!(read_until(&mut browser, "\r\n\r\n").await, "HTTP/1.1 100 Continue\r\n\r\n");
    send(&mut browser, "bodyPOST /moved HTTP/1.1\r\nHost: a\r\nContent-Length: 1\r\n\r\nx").await;
    let mut upstream = accept(&origin).await;
    let request = read_until(&mut upstream, "\r\n\r\nbody").await;
    assert!(request.starts_with("PATCH /v1/a%2Fb%20c?q=%26 HTTP/1.1\r\n"), "{request}");
    for line in
        ["host: localhost:", "authorization: Basic b3du", "cookie: a=1; b=2", "x-forwarded-for: 192.0.2.7"]
    {
        assert!(request.contains(&format!("\n{line}")), "{line}: {request}");
    }
    for absent in ["fl_ci", "x-hop", "proxy-", "\nte:", "forged", "expect"] {
        assert!(!request.contains(absent), "{absent}: {request}");
    }
    let head = "HTTP/1.1 302 Found\r\nLocation: /next\r\nSet-Cookie: flotilla_token=x\r\nSet-Cookie: s=1\r\nConnection: close, x-hop\r\n\
                X-Hop: 1\r\nContent-Encoding: gzip\r\nContent-Length: 2\r\n\r\n";
    send(&mut upstream, &format!("{head}zz")).await;
    let expected = "HTTP/1.1 302 Found\r\ncontent-length: 2\r\nlocation: /next\r\nset-cookie: s=1\r\ncontent-encoding: gzip\r\n\r\nzz";
    assert_eq!(read_until(&mut browser, "\r\n\r\nzz").await, expected);
    assert!(read_rest(&mut browser).await.starts_with("HTTP/1.1 307 "));
}

/// The origin gets the rule's credentials, and the proxy's headers even if `Connection` names them. The browser gets no interim
/// response, and gets chunks for a body that ends with the origin's connection.
#[tokio::test]
async fn the_proxy_adds_its_own_headers_and_framing() {
    let (mut browser, origin) = connect("u:p%40@127.0.0.1", true).await;
    let headers = "Host: site.test\r\nConnection: via, x-forwarded-host\r\nX-Forwarded-For: 192.0.2.1\r\nX_Forwarded_For: x";
    send(&mut browser, &format!("GET /api/ HTTP/1.1\r\n{headers}\r\n\r\n")).await;
    let mut upstream = accept(&origin).await;
    let expected = format!(
        "GET /v1/ HTTP/1.1\r\nhost: {}\r\nx-forwarded-for: 192.0.2.1, 192.0.2.7\r\nx-forwarded-proto: http\r\n\
         x-forwarded-host: site.test\r\nvia: 1.1 flotilla-web\r\naccept: */*\r\nuser-agent: flotilla\r\n\
         authorization: Basic dTpwQA==\r\n\r\n",
        origin.local_addr().unwrap()
    );
    assert_eq!(read_until(&mut upstream, "\r\n\r\n").await, expected);
    send(&mut upstream, "HTTP/1.1 103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\n\r\nz").await;
    drop(upstream);
    let expected = "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n1\r\nz\r\n0\r\n\r\n";
    assert_eq!(read_until(&mut browser, "0\r\n\r\n").await, expected);
}

/// Both bodies pass piece by piece and at the same time, and a response that breaks off does not look complete.
#[tokio::test]
async fn bodies_stream() {
    let (mut browser, origin) = connect("127.0.0.1", true).await;
    send(&mut browser, "GET /api/ HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\none\r\n")
        .await;
    let mut upstream = accept(&origin).await;
    read_until(&mut upstream, "3\r\none\r\n").await;
    send(&mut upstream, "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nuno\r\n").await;
    read_until(&mut browser, "3\r\nuno\r\n").await;
    send(&mut browser, "3\r\ntwo\r\n0\r\n\r\n").await;
    assert_eq!(read_until(&mut upstream, "0\r\n\r\n").await, "3\r\ntwo\r\n0\r\n\r\n");
    drop(upstream);
    assert_eq!(read_rest(&mut browser).await, "");
}

/// An upload that breaks off does not look complete to the origin.
#[tokio::test]
async fn a_broken_upload_stays_broken() {
    let (mut browser, origin) = connect("127.0.0.1", true).await;
    send(&mut browser, "PUT /api/ HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n3\r\none\r\n")
        .await;
    let mut upstream = accept(&origin).await;
    read_until(&mut upstream, "3\r\none\r\n").await;
    drop(browser);
    assert_eq!(read_rest(&mut upstream).await, "");
}

/// A silent origin gives 504, and gets the request once.
#[tokio::test]
async fn a_silent_origin_times_out() {
    let (mut browser, origin) = connect("127.0.0.1", true).await;
    send(&mut browser, "GET /api/ HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut upstream = accept(&origin).await;
    read_until(&mut upstream, "\r\n\r\n").await;
    tokio::time::pause();
    assert!(read_rest(&mut browser).await.starts_with("HTTP/1.1 504 "));
    assert!(origin.accept().now_or_never().is_none());
}

/// Interim responses do not extend the time that an origin has for its response.
#[tokio::test]
async fn interim_responses_gain_no_time() {
    let (mut browser, origin) = connect("127.0.0.1", true).await;
    send(&mut browser, "GET /api/ HTTP/1.1\r\nHost: a\r\n\r\n").await;
    let mut upstream = accept(&origin).await;
    read_until(&mut upstream, "\r\n\r\n").await;
    tokio::time::pause();
    for _ in 0..100 {
        if upstream.write_all(b"HTTP/1.1 102 Processing\r\n\r\n").await.is_err() {
            break;
        }
        tokio::time::sleep(std::time::Duration::from_secs(10)).await;
    }
    let response = read_rest(&mut browser).now_or_never().expect("the proxy has given up");
    assert!(response.starts_with("HTTP/1.1 504 "), "{response}");
}

/// Without the operator's setting no spelling of a loopback address is connected to, and a request in a loop goes no further.
#[tokio::test]
async fn closed_addresses_and_loops_are_refused() {
    let looped = "Via: 1.1 flotilla-web, 1.1 flotilla-web\r\nVia: 1.1 flotilla-web\r\n";
    for (host, is_allowed, headers, words) in [
        ("127.0.0.1", false, "", "services.web.proxy_allow"),
        ("localhost", false, "", "services.web.proxy_allow"),
        ("0x7f.1", false, "", "services.web.proxy_allow"),
        ("[::ffff:127.0.0.1]", false, "", "services.web.proxy_allow"),
        ("127.0.0.1", true, looped, "HTTP/1.1 508 "),
    ] {
        let (mut browser, origin) = connect(host, is_allowed).await;
        send(&mut browser, &format!("GET /api/ HTTP/1.1\r\nHost: a\r\n{headers}\r\n")).await;
        let response = tokio::select! {
            response = read_rest(&mut browser) => response,
            _ = origin.accept() => panic!("{host} was connected to"),
        };
        assert!(response.contains(words), "{host}: {response}");
    }
}

/// The number of proxied requests grows with the memory limit.
#[test]
fn requests_follow_the_machine() {
    let nodes = [128 << 20, 512 << 20, u64::MAX].map(service_host::RequestMemory::for_limit);
    assert_eq!(nodes.each_ref().map(crate::proxy::requests_max), [512, 1_024, 65_536]);
}
