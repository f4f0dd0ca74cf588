//! The transport of the world: HTTP/1.1 through reqwest, with pooled connections. It follows no redirects and
//! uses no proxies, retries nothing that may have been sent, and never reads more than a codec would accept.

use crate::http_message::{IDLE_MAX, connect_failure, describe, read_body, request_headers, response_head};
use crate::names::Names;
use crate::transport::{Listening, Request, Response, Transport, TransportError};
use crate::{Config, Credentials, Error};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt};
use reqwest::Method;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use traces::Context as TraceContext;

/// The [`Transport`] of a client that is given no other. A transport that carries some requests by a way of its own
/// leaves the others to this one.
#[derive(Clone, Debug)]
pub struct Http {
    client: reqwest::Client,
    credentials: Credentials,
}

impl Http {
    /// Takes the timeouts and the bound on connections from `config`; connects to no node yet.
    ///
    /// # Errors
    /// [`Error::Config`] where the system refuses what HTTP needs.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let credentials = config.credentials.clone();
        let client = credentials
            .http()
            .connect_timeout(config.connect_timeout)
            .dns_resolver(Names::default())
            .pool_idle_timeout(IDLE_MAX)
            .pool_max_idle_per_host(config.batches_per_node + 1)
            .tcp_nodelay(true)
            .build();
        let refused = |error: reqwest::Error| Error::Config { field: "transport", reason: error.to_string() };
        Ok(Self { client: client.map_err(refused)?, credentials })
    }

    /// A request to the node at `address`, for what the client has no call for: `path` begins with a slash.
    pub fn request(&self, method: reqwest::Method, address: &str, path: &str) -> reqwest::RequestBuilder {
        self.client.request(method, self.credentials.url(address, path))
    }

    /// Why a request to `address` was not answered. Only of one that changes nothing may it turn out afterwards that the node
    /// could not even read it: a connection that has carried others before may break off for any reason.
    async fn failure(&self, address: &str, is_read: bool, error: reqwest::Error) -> TransportError {
        if (is_read || error.is_connect())
            && let Some(misfit) = self.credentials.misfit(&self.client, address, &error).await
        {
            return TransportError::Misfit(misfit);
        }
        failure(error)
    }

    async fn exchange(
        &self,
        request: Request<'_>,
        trace: Option<TraceContext>,
        on_chunk: &(dyn Fn() + Sync),
    ) -> Result<Response, TransportError> {
        let is_read = request.body.is_none();
        let headers = request_headers(&request, trace.as_ref());
        let to = |method| self.request(method, request.address, request.path).headers(headers);
        let outgoing = match request.body {
            Some(body) => to(Method::POST).body(body),
            None => to(Method::GET),
        };
        let response = match outgoing.send().await {
            Ok(response) => response,
            Err(error) => return Err(self.failure(request.address, is_read, error).await),
        };
        let head = response_head(response.status().as_u16(), response.headers());
        read_body(head, response.bytes_stream().map_err(failure), on_chunk).await
    }
}

impl Transport for Http {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(self.exchange(request, None, &|| {}))
    }

    fn send_traced<'a>(
        &'a self,
        request: Request<'a>,
        trace: TraceContext,
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(self.exchange(request, Some(trace), &|| {}))
    }

    fn long_poll<'a>(
        &'a self,
        request: Request<'a>,
        on_keep_alive: &'a (dyn Fn() + Sync),
    ) -> BoxFuture<'a, Result<Response, TransportError>> {
        Box::pin(self.exchange(request, None, on_keep_alive))
    }

    fn listen<'a>(
        &'a self,
        address: &'a str,
        path: &'a str,
    ) -> BoxFuture<'a, Result<Listening, TransportError>> {
        let asked = self.request(Method::GET, address, path).send();
        Box::pin(async move {
            let answer = asked.await.map_err(failure)?;
            let status = answer.status().as_u16();
            let pieces = answer.bytes_stream().map(|piece| piece.map_err(failure));
            Ok((status, pieces.boxed()))
        })
    }
}

impl Resolve for Names {
    fn resolve(&self, name: Name) -> Resolving {
        let finding = self.clone().find(name.as_str().to_owned());
        Box::pin(async move { Ok(Box::new(finding.await?.into_iter()) as Addrs) })
    }
}

/// Only a failure to connect, or a request that could not even be built, is certain not to have been sent.
fn failure(error: reqwest::Error) -> TransportError {
    let error = error.without_url();
    if error.is_connect() {
        connect_failure(&error)
    } else if error.is_builder() {
        TransportError::NotSent(describe(&error))
    } else {
        TransportError::NoAnswer(describe(&error))
    }
}
