//! Finds and creates the spaces and buckets under an application's names.

use crate::application::{Application, redis_space};
use client::{Client, Code, Error, Range};
use service_cli::{Failure, RouteCall};
use service_recipes::missing_space_as_empty;

/// The space and the key prefix of a kind of name. Unlike their routes, the keys can be read while a service is off.
const BUCKET_KEYS: (&str, &str) = ("flotilla-files", "b/");
const TOPIC_KEYS: (&str, &str) = ("flotilla-log", "topic/{topics}/");

/// A message lists no more buckets or topics.
const LISTED_MAX: usize = 20;

pub(crate) async fn ensure_space(client: &Client, name: &str) -> Result<(), Failure> {
    if has_space(client, name).await? {
        return Ok(());
    }
    match RouteCall::post("/v1/spaces", serde_json::json!({"name": name})).send(client).await {
        // Another admin may have been first.
        Err(failure) if !has_space(client, name).await? => Err(failure),
        _ => Ok(()),
    }
}

/// A node asks the controller before it denies a space, whereas its list of spaces may lag.
pub(crate) async fn has_space(client: &Client, name: &str) -> Result<bool, Error> {
    match client.space(name).get("any").await {
        // A closed space refuses even an admin.
        Ok(_) | Err(Error::Rejected { code: Code::Forbidden, .. }) => Ok(true),
        Err(Error::Rejected { code: Code::UnknownSpace, .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Without the service `s3` it does nothing: the service `files` creates a bucket with its first file.
pub(crate) async fn ensure_bucket(client: &Client, name: &str) -> Result<(), Error> {
    match client.post("/v1/s3/buckets", name.to_owned().into()).await {
        Err(Error::NotFound) => Ok(()),
        result => result.map(drop),
    }
}

/// Describes what exists under the application's names.
pub(crate) async fn existing_data(client: &Client, application: &Application) -> Result<Vec<String>, Error> {
    let mut found = Vec::new();
    if has_space(client, &application.space()).await? {
        found.push(format!("the space {}", application.space()));
    }
    if let Some(database) = application.redis_database
        && has_space(client, &redis_space(database)).await?
    {
        found.push(format!("the Redis database {database} (the space {})", redis_space(database)));
    }
    if list_names(client, BUCKET_KEYS, &application.name).await?.contains(&application.name) {
        found.push(format!("the bucket {}", application.name));
    }
    for (kind, keys, prefix) in
        [("bucket", BUCKET_KEYS, application.bucket_prefix()), ("topic", TOPIC_KEYS, application.prefix())]
    {
        let names = list_names(client, keys, &prefix).await?;
        found.extend(names.iter().take(LISTED_MAX).map(|name| format!("the {kind} {name}")));
        found.extend((names.len() > LISTED_MAX).then(|| format!("further {kind}s {prefix}*")));
    }
    Ok(found)
}

async fn list_names(
    client: &Client,
    (space, keys): (&str, &str),
    prefix: &str,
) -> Result<Vec<String>, Error> {
    let scan = client.space(space).scan(Range::prefix(format!("{keys}{prefix}"))).keys_only();
    let records = missing_space_as_empty(scan.collect(LISTED_MAX + 1).await)?;
    Ok(records.iter().map(|record| String::from_utf8_lossy(&record.key[keys.len()..]).into_owned()).collect())
}
