//! The requests of `flotilla metrics`. Paths follow `/v1/metrics`.

use axum::http::Method;
use client::Client;
use serde::de::DeserializeOwned;
use serde_json::Value;
use service_cli::Failure;
use service_host::request_change;

pub(super) async fn get_json<T: DeserializeOwned>(client: &Client, path: &str) -> Result<T, Failure> {
    let answer = client.get_from_any_node(&format!("/v1/metrics{path}")).await?;
    serde_json::from_slice(&answer).map_err(unreadable_answer)
}

/// `if_unknown` ends the error if the change may have taken effect.
pub(super) async fn change(
    client: &Client,
    (method, path): (Method, &str),
    body: String,
    if_unknown: &str,
) -> Result<Value, Failure> {
    request_change(client, (method, "metrics", path), body.into_bytes(), if_unknown).await
}

pub(super) fn unreadable_answer(error: serde_json::Error) -> Failure {
    Failure::from_error(format!("cannot read the node's answer: {error}"))
}

pub(super) fn parse_label(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("expected NAME=VALUE, such as team=db")?;
    Ok((name.to_owned(), value.to_owned()))
}
