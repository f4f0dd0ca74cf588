//! The requests of `flotilla topic` that the client has no method for. Paths follow `/v1/topics`.

use axum::http::Method;
use client::Client;
use serde::de::DeserializeOwned;
use service_cli::Failure;
use service_host::send_change;

pub(super) async fn get_json<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    let answer = client.get_from_any_node(&format!("/v1/topics{path}")).await?;
    serde_json::from_slice(&answer)
        .map_err(|error| Failure::from_error(format!("cannot read the node's answer: {error}")))
}

/// As [`get_json`] for a path of `topic`, which may not exist.
pub(super) async fn get_topic_json<T: DeserializeOwned>(
    client: &Client,
    topic: &str,
    path: &str,
) -> Result<T, Failure> {
    get_json(client, path).await.map_err(|failure| match failure {
        Failure::NotFound => Failure::Missing(format!("the topic {} does not exist", topic.escape_debug())),
        other => other,
    })
}

/// Sends a change once, and returns the response.
pub(super) async fn send(
    client: &Client,
    method: Method,
    path: &str,
    body: String,
) -> Result<serde_json::Value, Failure> {
    let if_unknown = "`flotilla topic show` tells whether the change took effect";
    let answer = send_change(client, (method, "topics", path), body.into_bytes(), if_unknown).await;
    answer.map_err(|error| error.downcast::<Failure>().map_or_else(Failure::from_error, |failure| *failure))
}

/// As [`send`], for the verbs that exit with 1 after any failed change.
pub(super) async fn change(client: &Client, method: Method, path: &str, body: String) -> Result<(), Failure> {
    send(client, method, path, body).await.map(drop).map_err(|failure| failure.or_exit_code(1))
}
