//! Requests that any node can serve.

use client::{Client, Error};

/// Sends `GET` for `path`, such as `/v1/pubsub`, and returns the first node's response.
///
/// # Errors
/// As [`Client::get_from_any_node`].
pub async fn get_from_any_node(client: &Client, path: &str) -> Result<Vec<u8>, Error> {
    Ok(client.get_from_any_node(path).await?.into())
}
