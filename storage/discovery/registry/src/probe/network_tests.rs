//! Probes against servers on loopback.

use super::*;
use rustls::ServerConfig;
use rustls::pki_types::PrivateKeyDer;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;

/// Answers one request per connection as if it kept the connection, and drops it when more arrives. `/moved` redirects to `/`.
struct FakeHttpServer {
    address: SocketAddr,
    /// Each request in lower case, after the TLS server name if there was one.
    requests: mpsc::UnboundedReceiver<String>,
}

impl FakeHttpServer {
    async fn start_server(tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("it has an address");
        let (sender, requests) = mpsc::unbounded_channel();
        common::task::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let (tls, sender) = (tls.clone(), sender.clone());
                common::task::spawn(async move {
                    let Some(tls) = tls else { return serve_connection(stream, String::new(), sender).await };
                    let stream = tls.accept(stream).await?;
                    let name = stream.get_ref().1.server_name().unwrap_or_default().to_owned();
                    serve_connection(stream, name + " ", sender).await
                });
            }
        });
        Self { address, requests }
    }
}

async fn serve_connection(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    mut request: String,
    requests: mpsc::UnboundedSender<String>,
) -> Result<(), Failure> {
    while !request.ends_with(if request.contains("content-length") { "ping" } else { "\r\n\r\n" }) {
        request.push(char::from(stream.read_u8().await?.to_ascii_lowercase()));
    }
    let status = if request.contains("/moved ") { "302 Found\r\nlocation: /" } else { "200 OK" };
    requests.send(request)?;
    stream.write_all(format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").as_bytes()).await?;
    stream.flush().await?;
    Ok(stream.read_u8().await.map(drop)?)
}

fn self_signed() -> TlsAcceptor {
    let made = rcgen::generate_simple_self_signed(["db.internal".to_owned()]).expect("a certificate");
    let key = PrivateKeyDer::Pkcs8(made.signing_key.serialize_der().into());
    let builder = ServerConfig::builder_with_provider(client_config(false).crypto_provider().clone());
    let builder = builder.with_safe_default_protocol_versions().expect("versions").with_no_client_auth();
    Arc::new(builder.with_single_cert(vec![made.cert.der().clone()], key).expect("a pair")).into()
}

fn http_check(url: String) -> Check {
    Check { http: Some(url), timeout_ms: 60_000, ..Check::default() }
}

async fn probe_once(check: &Check, options: &CheckOptions) -> CheckResult {
    HealthProber::new()
        .expect("a client")
        .probe_with_options(check, options)
        .await
        .expect("it is no TTL check")
}

/// A server that closes each kept connection as the next request arrives passes every probe.
#[tokio::test]
async fn a_closed_idle_connection_is_no_failure() {
    let (server, prober) = (FakeHttpServer::start_server(None).await, HealthProber::new().unwrap());
    for path in ["", "", "moved", ""] {
        let finding = prober.ask(&http_check(format!("http://{}/{path}", server.address))).await.unwrap();
        assert_eq!(finding.status, HealthStatus::Passing, "{finding:?}");
    }
}

/// A probe sends its method, headers and body, and does not follow redirects if its options disable them.
#[tokio::test]
async fn http_options_reach_the_server() {
    let mut server = FakeHttpServer::start_server(None).await;
    let headers = [("Host".into(), vec!["shop".into()]), ("X-A".into(), vec!["1".into(), "2".into()])].into();
    let check =
        Check { method: Some("POST".into()), headers, ..http_check(format!("http://{}/", server.address)) };
    let options = CheckOptions { body: Some("ping".into()), ..CheckOptions::default() };
    assert_eq!(probe_once(&check, &options).await.status, HealthStatus::Passing);
    let request = server.requests.recv().await.unwrap();
    for part in ["post / ", "host: shop\r\n", "x-a: 1\r\nx-a: 2\r\n", "\r\n\r\nping"] {
        assert!(request.contains(part), "{part:?} in {request:?}");
    }
    let options = CheckOptions { disable_redirects: true, ..CheckOptions::default() };
    let finding = probe_once(&http_check(format!("http://{}/moved", server.address)), &options).await;
    assert!(finding.status == HealthStatus::Critical && finding.output.ends_with("302 Found"), "{finding:?}");
}

/// A self-signed certificate passes only without verification, and the server name changes SNI but not `Host`.
#[tokio::test]
async fn tls_options_are_honoured() {
    let mut server = FakeHttpServer::start_server(Some(self_signed())).await;
    let https = http_check(format!("https://{}/", server.address));
    let tcp = Check { http: None, tcp: Some(server.address.to_string()), ..https.clone() };
    let name = Some("db.internal".to_owned());
    let verifying = CheckOptions { tcp_use_tls: true, tls_server_name: name, ..CheckOptions::default() };
    let skipping = CheckOptions { tls_skip_verify: true, ..verifying.clone() };
    for check in [&https, &tcp] {
        let (refused, accepted) = (probe_once(check, &verifying).await, probe_once(check, &skipping).await);
        assert_eq!(
            (refused.status, accepted.status),
            (HealthStatus::Critical, HealthStatus::Passing),
            "{accepted:?}"
        );
    }
    let request = server.requests.recv().await.unwrap();
    assert!(request.starts_with("db.internal get / "), "{request}");
    assert!(request.contains(&format!("host: {}\r\n", server.address)), "{request}");
    assert_eq!(probe_once(&tcp, &CheckOptions::default()).await.status, HealthStatus::Passing);
}
