//! A command's call to an HTTP route, and the message and exit code of its failure.
//!
//! A read goes to one node after another. A change goes to the first node that runs its service, and is never repeated, since
//! that could undo another admin's change. Only the decoding is generic, so each command compiles little of this.

use crate::escape::escape_line;
use crate::failure::Failure;
use bytes::Bytes;
use client::{Client, ErrorClass};
use common::error::root_cause;
use futures_util::future::BoxFuture;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::Value;
use std::time::Duration;

/// The timeout of a change request. The node times out earlier and reports the reason.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

/// One request to a route. Its path begins with `/v1/SERVICE`, includes the query, and is already escaped.
#[derive(Debug)]
#[must_use = "a call does nothing until it is sent"]
pub struct RouteCall {
    method: Method,
    path: String,
    body: Bytes,
    if_unknown: String,
    read_failure: fn(client::Error) -> Failure,
    decode_failure: fn(serde_json::Error) -> Failure,
}

impl RouteCall {
    /// A call without a body. Every method but `GET` is a change.
    pub fn new(method: Method, path: String) -> Self {
        Self {
            method,
            path,
            body: Bytes::new(),
            if_unknown: "the change may have taken effect".to_owned(),
            read_failure: Failure::from,
            decode_failure: unreadable_answer,
        }
    }

    /// A `GET`.
    pub fn get(path: impl Into<String>) -> Self {
        Self::new(Method::GET, path.into())
    }

    /// A `PUT` of JSON.
    pub fn put(path: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self::new(Method::PUT, path.into()).with_body(body)
    }

    /// A `POST` of JSON, or with an empty body.
    pub fn post(path: impl Into<String>, body: impl Into<Bytes>) -> Self {
        Self::new(Method::POST, path.into()).with_body(body)
    }

    /// A `DELETE`.
    pub fn delete(path: impl Into<String>) -> Self {
        Self::new(Method::DELETE, path.into())
    }

    /// Sets the JSON of a change.
    pub fn with_body(self, body: impl Into<Bytes>) -> Self {
        Self { body: body.into(), ..self }
    }

    /// `advice` ends the message of a change that may have taken effect.
    pub fn if_unknown(self, advice: &str) -> Self {
        Self { if_unknown: advice.to_owned(), ..self }
    }

    /// A read of a resource that does not exist fails with [`Failure::Missing`], as a change always does.
    pub fn reporting_missing(self) -> Self {
        self.on_read_error(|error| match error.missing_resource() {
            Some(reason) => Failure::Missing(escape_line(reason)),
            None => Failure::from(error),
        })
    }

    /// Replaces the failure of a read, which by default has advice on connecting.
    pub fn on_read_error(self, read_failure: fn(client::Error) -> Failure) -> Self {
        Self { read_failure, ..self }
    }

    /// Replaces [`unreadable_answer`].
    pub fn on_decode_error(self, decode_failure: fn(serde_json::Error) -> Failure) -> Self {
        Self { decode_failure, ..self }
    }

    /// Sends the call and decodes the response. A [`Value`] in `T` keeps the fields that this build does not know.
    ///
    /// # Errors
    /// As [`send`](Self::send), or the response is no `T`.
    pub async fn fetch<T: DeserializeOwned>(self, client: &Client) -> Result<T, Failure> {
        serde_json::from_slice(&self.exchange(client).await?).map_err(self.decode_failure)
    }

    /// Sends the call and returns the response's JSON, or null if it has none.
    ///
    /// # Errors
    /// The node's refusal; [`Failure::Unknown`] if a change may have taken effect.
    pub async fn send(self, client: &Client) -> Result<Value, Failure> {
        Ok(json_or_null(&self.exchange(client).await?))
    }

    /// Boxed, so that the future is compiled in this crate alone.
    fn exchange<'a>(&'a self, client: &'a Client) -> BoxFuture<'a, Result<Bytes, Failure>> {
        Box::pin(async move {
            if self.method == Method::GET {
                return client.get_from_any_node(&self.path).await.map_err(self.read_failure);
            }
            self.send_once(client, &serving_node(client, service_root(&self.path)).await?).await
        })
    }

    async fn send_once(&self, client: &Client, node: &str) -> Result<Bytes, Failure> {
        let credentials = client.credentials();
        let http = credentials.http().timeout(CHANGE_TIMEOUT).build().map_err(Failure::from_error)?;
        let request = http.request(self.method.clone(), credentials.url(node, &self.path));
        let request = request.header("content-type", "application/json").body(self.body.clone());
        let unanswered = |error: reqwest::Error| match error.is_connect() {
            true => Failure::from_error(format!("cannot connect to {node}: {}", root_cause(&error))),
            false => self.unknown_outcome(format!("{node} did not answer: {}", root_cause(&error))),
        };
        let response = request.send().await.map_err(unanswered)?;
        let status = response.status();
        let body = response.bytes().await.map_err(unanswered)?;
        if status.is_success() { Ok(body) } else { Err(self.change_failure(node, status, &body)) }
    }

    /// Only the node's own word shows that a change had no effect: a proxy's error does not.
    fn change_failure(&self, node: &str, status: StatusCode, body: &[u8]) -> Failure {
        let problem = json_or_null(body);
        let text = |member: &str| problem[member].as_str().unwrap_or_default();
        match text("outcome") {
            "none" => refusal_failure(status, text("code"), text("detail")),
            _ => self.unknown_outcome(format!("{node} answered {status}: {}", text("detail"))),
        }
    }

    fn unknown_outcome(&self, why: String) -> Failure {
        Failure::Unknown(escape_line(format!("{why}; {}", self.if_unknown)))
    }
}

/// The failure for a response, or a part of one, that does not have the expected type.
pub fn unreadable_answer(error: serde_json::Error) -> Failure {
    Failure::from_error(format!("cannot read the node's answer: {error}"))
}

fn json_or_null(body: &[u8]) -> Value {
    serde_json::from_slice(body).unwrap_or_default()
}

fn refusal_failure(status: StatusCode, code: &str, detail: &str) -> Failure {
    let message = escape_line(format!("{code}: {detail}"));
    match ErrorClass::from_http_status(status.as_u16()) {
        // A node that lacks the route says nothing about the resource.
        Some(class) if code != "unknown_path" => Failure::from_class(class, message),
        _ => Failure::Failed(message),
    }
}

/// The `/v1/SERVICE` of a path.
fn service_root(path: &str) -> &str {
    path.match_indices(['/', '?']).nth(2).map_or(path, |(end, _)| &path[..end])
}

/// The address of a node that answers at a service's `root`.
async fn serving_node(client: &Client, root: &str) -> Result<String, Failure> {
    let mut last = Failure::from_error("no node is known");
    for node in client.cluster().await.map_err(Failure::from_error)?.nodes {
        match client.look(&node.http, root).await {
            Ok(_) => return Ok(node.http),
            Err(error) => last = Failure::from_error(error),
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::process::ExitCode;

    /// A service's name ends at a slash or at the query.
    #[test]
    fn a_path_names_its_service() {
        for path in ["/v1/trees", "/v1/trees/a/b", "/v1/trees?after=a/b"] {
            assert_eq!(service_root(path), "/v1/trees");
        }
    }

    /// A failed change has an unknown outcome unless the node says otherwise, and a missing route is no missing resource.
    #[test]
    fn failed_changes_have_their_exit_codes() {
        let call = RouteCall::delete("/v1/trees/a").if_unknown("look");
        for (status, body, code, message) in [
            (404, r#"{"outcome":"none","code":"not_found","detail":"d"}"#, 3, "not_found: d"),
            (404, r#"{"outcome":"none","code":"unknown_path","detail":"d"}"#, 1, "unknown_path: d"),
            (504, r#"{"outcome":"unknown","detail":"d"}"#, 5, "n:1 answered 504 Gateway Timeout: d; look"),
            (502, "<html>", 5, "n:1 answered 502 Bad Gateway: ; look"),
        ] {
            let failure = call.change_failure("n:1", StatusCode::from_u16(status).unwrap(), body.as_bytes());
            assert_eq!(failure.exit_code(), ExitCode::from(code));
            assert_eq!(failure.to_string(), message);
        }
    }
}
