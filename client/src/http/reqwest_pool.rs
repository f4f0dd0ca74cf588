//! The connection pool of a build with the feature `tls`: reqwest's.

use super::{Chunk, ConnectionPool, IDLE_MAX, connect_failure, format_error_chain, response_without_body};
use crate::transport::{Response, TransportError};
use crate::{Config, Credentials, Error};
use bytes::Bytes;
use common::resolver::DnsResolver;
use futures_util::{Stream, TryStreamExt};
use reqwest::Method;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::header::HeaderMap;

/// The default [`Transport`](crate::Transport). A custom transport can delegate to it the requests that it does not handle.
#[derive(Clone, Debug)]
pub struct Http {
    client: reqwest::Client,
    credentials: Credentials,
}

impl Http {
    /// Takes the timeouts and the bound on connections from `config`; connects to no node yet.
    ///
    /// # Errors
    /// [`Error::Config`] if the HTTP client cannot be built.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let credentials = config.credentials.clone();
        let client = credentials
            .http()
            .connect_timeout(config.connect_timeout)
            .dns_resolver(ReqwestDnsResolver::default())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(config.batches_per_node + 1)
            .tcp_nodelay(true)
            .build();
        let refused = |error: reqwest::Error| Error::Config { field: "transport", reason: error.to_string() };
        Ok(Self { client: client.map_err(refused)?, credentials })
    }

    /// Builds a raw request to the node at `address`, for routes without a client method. `path` starts with a slash.
    pub fn request(&self, method: reqwest::Method, address: &str, path: &str) -> reqwest::RequestBuilder {
        self.client.request(method, self.credentials.url(address, path))
    }

    /// Why a request to `address` got no response. Only a read or a failed connect can be diagnosed as a TLS mismatch, which
    /// implies no effect: a reused connection may break for any reason after a write was sent.
    async fn diagnose_failure(&self, address: &str, is_read: bool, error: reqwest::Error) -> TransportError {
        if (is_read || error.is_connect())
            && let Some(misfit) = self.credentials.misfit(&self.client, address, &error).await
        {
            return TransportError::Misfit(misfit);
        }
        to_transport_error(error)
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
        let is_read = body.is_none();
        let request = match body {
            Some(body) => self.request(Method::POST, address, path).body(body),
            None => self.request(Method::GET, address, path),
        };
        let response = match request.headers(headers).send().await {
            Ok(response) => response,
            Err(error) => return Err(self.diagnose_failure(address, is_read, error).await),
        };
        let head = response_without_body(response.status().as_u16(), response.headers());
        Ok((head, response.bytes_stream().map_err(to_transport_error)))
    }
}

/// [`DnsResolver`] as reqwest calls it.
#[derive(Default)]
struct ReqwestDnsResolver(DnsResolver);

impl Resolve for ReqwestDnsResolver {
    fn resolve(&self, name: Name) -> Resolving {
        let (resolver, name) = (self.0.clone(), format!("{}:0", name.as_str()));
        Box::pin(async move { Ok(Box::new(resolver.resolve(&name).await?.into_iter()) as Addrs) })
    }
}

/// Only a failure to connect, or a request that could not even be built, is certain not to have been sent.
fn to_transport_error(error: reqwest::Error) -> TransportError {
    let error = error.without_url();
    if error.is_connect() {
        connect_failure(&error)
    } else if error.is_builder() {
        TransportError::NotSent(format_error_chain(&error))
    } else {
        TransportError::NoAnswer(format_error_chain(&error))
    }
}
