//! What any node can tell as well as another.

use client::{Client, Error};

/// What the first node that answers says to a `GET` of `path`, as in `/v1/pubsub`.
///
/// # Errors
/// As [`Client::look_anywhere`].
pub async fn look_anywhere(client: &Client, path: &str) -> Result<Vec<u8>, Error> {
    Ok(client.look_anywhere(path).await?.into())
}
