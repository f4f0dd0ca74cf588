//! The connection pool of a build without the feature `tls`: hyper's. It exists because reqwest's URL parser alone needs about
//! 30 crates.

use super::{Chunk, ConnectionPool, IDLE_MAX, connect_failure, format_error_chain, response_without_body};
use crate::transport::{Response, TransportError};
use crate::{Config, Credentials, Error};
use bytes::Bytes;
use common::resolver::DnsResolver;
use futures_util::future::BoxFuture;
use futures_util::{Stream, TryStreamExt};
use http_body_util::{BodyDataStream, Full};
use hyper::Method;
use hyper::header::HeaderMap;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::dns::Name;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll};

/// The default [`Transport`](crate::Transport).
#[derive(Clone, Debug)]
pub struct Http {
    client: Client<HttpConnector<HyperDnsResolver>, Full<Bytes>>,
    credentials: Credentials,
}

/// [`DnsResolver`] as hyper's connector calls it.
#[derive(Clone, Default)]
struct HyperDnsResolver(DnsResolver);

impl tower_service::Service<Name> for HyperDnsResolver {
    type Response = std::vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let (resolver, name) = (self.0.clone(), format!("{name}:0"));
        Box::pin(async move { Ok(resolver.resolve(&name).await?.into_iter()) })
    }
}

impl Http {
    /// Takes the timeouts and the bound on connections from `config`; connects to no node yet.
    ///
    /// # Errors
    /// None in this build; with the feature `tls`, [`Error::Config`] if the HTTP client cannot be built.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let mut connector = HttpConnector::new_with_resolver(HyperDnsResolver::default());
        connector.set_connect_timeout(Some(config.connect_timeout));
        connector.set_nodelay(true);
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(config.batches_per_node + 1)
            .build(connector);
        Ok(Self { client, credentials: config.credentials.clone() })
    }
}

impl ConnectionPool for Http {
    async fn start_request(
        &self,
        address: &str,
        path: &str,
        headers: HeaderMap,
        body: Option<Bytes>,
    ) -> Result<(Response, impl Stream<Item = Chunk> + Send + 'static), TransportError> {
        let url = self.credentials.url(address, path);
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let request =
            hyper::Request::builder().method(method).uri(url).body(Full::new(body.unwrap_or_default()));
        let mut request = request.map_err(|error| TransportError::NotSent(format_error_chain(&error)))?;
        *request.headers_mut() = headers;
        request.headers_mut().extend(self.credentials.headers());
        let response = self.client.request(request).await.map_err(|error| match error.is_connect() {
            true => connect_failure(&error),
            false => TransportError::NoAnswer(format_error_chain(&error)),
        })?;
        let head = response_without_body(response.status().as_u16(), response.headers());
        let chunks = BodyDataStream::new(response.into_body());
        Ok((head, chunks.map_err(|error| TransportError::NoAnswer(format_error_chain(&error)))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::{EPOCH_HEADER, REQUEST_ID_HEADER, Request, Transport};
    use axum::Router;
    use axum::routing::{get, post};
    use std::time::Duration;
    use tokio::io::AsyncReadExt;
    use tokio::net::TcpListener;

    fn request<'a>(address: &'a str, body: Option<&'static str>) -> Request<'a> {
        Request { address, path: "/", body: body.map(Bytes::from), request_id: 7, timeout: Duration::MAX }
    }

    async fn listener() -> (TcpListener, String) {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
        let port = listener.local_addr().expect("it is bound").port();
        (listener, format!("localhost:{port}"))
    }

    /// A request carries its token, id and body to a node that is named by its host, and the response comes back whole or in chunks.
    #[tokio::test]
    async fn requests_carry_their_headers() {
        let echo = async |headers: HeaderMap, body: String| {
            let [token, id] =
                ["authorization", REQUEST_ID_HEADER].map(|name| headers[name].to_str().unwrap());
            ([(EPOCH_HEADER, "9")], format!("{token} {} {body}", id.trim_start_matches('0')))
        };
        let (listener, address) = listener().await;
        let router = Router::new().route("/", post(echo)).route("/stream", get("chunk"));
        common::task::spawn(axum::serve(listener, router).into_future());
        let credentials = Credentials::default().with_token("fl_a_01").unwrap();
        let http = Http::new(&Config { credentials, ..Config::default() }).unwrap();
        let Response { status, epoch, body, .. } = http.send(request(&address, Some("batch"))).await.unwrap();
        assert_eq!((status, epoch, body), (200, Some(9), "Bearer fl_a_01 7 batch".into()));
        let (status, chunks) = http.listen(&address, "/stream").await.unwrap();
        assert_eq!(
            (status, chunks.try_collect::<Vec<_>>().await.unwrap().concat()),
            (200, b"chunk".to_vec())
        );
    }

    /// A request that a node has read may have taken effect; one whose connection was refused has not.
    #[tokio::test]
    async fn failures_say_whether_the_request_was_sent() {
        let (listener, address) = listener().await;
        let http = Http::new(&Config::default()).unwrap();
        let hang_up = async move { listener.accept().await.unwrap().0.read_u8().await.unwrap() };
        let (sent, _) = tokio::join!(http.send(request(&address, Some("batch"))), hang_up);
        assert!(matches!(sent, Err(TransportError::NoAnswer(_))), "{sent:?}");
        let refused = http.send(request(&address.replace("localhost", "127.0.0.1"), None)).await;
        assert!(matches!(refused, Err(TransportError::Refused(_))), "{refused:?}");
    }
}
