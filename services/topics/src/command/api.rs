//! The requests of `flotilla topic` that the client has no method for. Paths follow `/v1/topics`.

use axum::http::Method;
use client::Client;
use serde::de::DeserializeOwned;
use service_cli::Failure;
use service_cli::escape::escape_line;
use service_host::request_change;

/// As [`get_resource`], for the verbs that exit with 1 if the topic does not exist.
pub(super) async fn get_json<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    get_resource(client, path).await.map_err(Failure::missing_as_failed)
}

/// Fails with [`Failure::Missing`] if the topic does not exist.
pub(super) async fn get_resource<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    let answer = client.get_from_any_node(&format!("/v1/topics{path}")).await.map_err(|error| match error
        .missing_resource()
    {
        Some(reason) => Failure::Missing(escape_line(reason)),
        None => Failure::from(error),
    })?;
    serde_json::from_slice(&answer)
        .map_err(|error| Failure::from_error(format!("cannot read the node's answer: {error}")))
}

/// Sends a change once, and returns the response.
pub(super) async fn send(
    client: &Client,
    method: Method,
    path: &str,
    body: String,
) -> Result<serde_json::Value, Failure> {
    let if_unknown = "`flotilla topic show` tells whether the change took effect";
    request_change(client, (method, "topics", path), body.into_bytes(), if_unknown).await
}

/// As [`send`], for the verbs that exit with 1 after any failed change.
pub(super) async fn change(client: &Client, method: Method, path: &str, body: String) -> Result<(), Failure> {
    send(client, method, path, body).await.map(drop).map_err(|failure| failure.or_exit_code(1))
}
