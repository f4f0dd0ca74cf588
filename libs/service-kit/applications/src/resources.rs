//! Finds and creates the spaces and buckets under an application's names.

use crate::application::{Application, redis_space};
use client::{Client, Code, Error, Range, Value};
use service_cli::{Failure, RouteCall};
use service_recipes::{missing_space_as_empty, to_json};

/// The space and the key prefix of a kind of name. Unlike their routes, the keys can be read while a service is off.
const BUCKET_KEYS: (&str, &str) = ("flotilla-files", "b/");
const TOPIC_KEYS: (&str, &str) = ("flotilla-log", "topic/{topics}/");

/// The record of `CONFIG SET`, and its members that have an entry for each database.
const REDIS_SETTINGS_SPACE: &str = "redis.settings";
const REDIS_SETTINGS_KEY: &str = "settings";
const DATABASE_SETTINGS: [&str; 2] = ["policies", "private_events"];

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

/// Whether a restore or a give-up has brought back a token of this name, which is not valid yet.
pub(crate) async fn has_paused_token(client: &Client, name: &str) -> Result<bool, Error> {
    let key = format!("{{tokens}}inactive/{name}");
    Ok(missing_space_as_empty(client.space(access::SPACE).get(key).await)?.is_some())
}

pub(crate) async fn read_redis_settings(client: &Client) -> Result<Option<Value>, Error> {
    missing_space_as_empty(client.space(REDIS_SETTINGS_SPACE).get(REDIS_SETTINGS_KEY).await)
}

/// Removes a database's eviction policy and events, which outlive its space; `false` if the settings differ from those that were `read`.
pub(crate) async fn reset_redis_settings(
    client: &Client,
    read: Option<&Value>,
    database: u16,
) -> Result<bool, Error> {
    let before: serde_json::Value =
        read.and_then(|read| serde_json::from_slice(&read.bytes).ok()).unwrap_or_default();
    let mut record = before.clone();
    for member in DATABASE_SETTINGS {
        if let Some(serde_json::Value::Object(databases)) = record.get_mut(member) {
            databases.remove(&database.to_string());
        }
    }
    if record == before {
        return Ok(true);
    }
    let space = client.space(REDIS_SETTINGS_SPACE);
    match space.put_if(REDIS_SETTINGS_KEY, to_json(&record), Value::unchanged(read)).await {
        Err(Error::VersionMismatch { .. }) => Ok(false),
        written => written.map(|_| true),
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
