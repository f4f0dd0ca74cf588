//! Servers of a test's own, on loopback: backends, webhook receivers, proxies.

use common::task::SpawnBoxed;
use hyper::body::{Body, Incoming};
use hyper::server::conn::{http1, http2};
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use std::error::Error;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// A listener on a free port, and its address.
pub async fn listen() -> (TcpListener, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("it has one").to_string();
    (listener, address)
}

/// Runs a task for each connection. Dropping it breaks them all.
pub struct TcpServer {
    pub address: String,
    pub port: u16,
    _acceptor: JoinSet<()>,
}

impl TcpServer {
    pub async fn start<F>(mut serve: impl FnMut(TcpStream) -> F + Send + 'static) -> Self
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let ((listener, address), mut acceptor) = (listen().await, JoinSet::new());
        let port = listener.local_addr().expect("it has one").port();
        acceptor.spawn_boxed(async move {
            let mut connections = JoinSet::new();
            while let Ok((stream, _)) = listener.accept().await {
                connections.spawn_boxed(serve(stream));
            }
        });
        Self { address, port, _acceptor: acceptor }
    }
}

/// Serves one connection by HTTP/1.1 or HTTP/2.
pub async fn serve_http<F, B, E>(
    stream: TcpStream,
    by_http2: bool,
    answer: impl Fn(Request<Incoming>) -> F,
) -> hyper::Result<()>
where
    F: Future<Output = Result<Response<B>, E>> + Send + 'static,
    B: Body<Data: Send, Error: Error + Send + Sync> + Send + 'static,
    E: Error + Send + Sync + 'static,
{
    let (stream, service) = (TokioIo::new(stream), service_fn(answer));
    match by_http2 {
        true => http2::Builder::new(TokioExecutor::new()).serve_connection(stream, service).await,
        false => http1::Builder::new().serve_connection(stream, service).await,
    }
}
