//! The requests of `flotilla topic` that the client has no method for. Paths follow `/v1/topics`.

use axum::http::Method;
use client::Client;
use serde::de::DeserializeOwned;
use service_cli::Failure;
use service_host::html::url_encode;
use service_host::send_change;

pub(super) fn topic_path(topic: &str) -> String {
    format!("/{}", url_encode(topic))
}

pub(super) fn group_path(topic: &str, group: &str) -> String {
    format!("{}/groups/{}", topic_path(topic), url_encode(group))
}

pub(super) async fn get_json<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    let answer = client.get_from_any_node(&format!("/v1/topics{path}")).await?;
    serde_json::from_slice(&answer)
        .map_err(|error| Failure::from_error(format!("cannot read the node's answer: {error}")))
}

pub(super) async fn change(client: &Client, method: Method, path: &str, body: String) -> Result<(), Failure> {
    let if_unknown = "`flotilla topic describe` shows whether the change took effect";
    let answer = send_change(client, (method, "topics", path), body.into_bytes(), if_unknown).await;
    answer.map(drop).map_err(Failure::from_error)
}
