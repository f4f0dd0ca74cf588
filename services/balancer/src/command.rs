//! `flotilla balancer`. Changes go through the service's routes and never to its keys, so the command needs the routes' permission
//! and leaves their audit entry.

use crate::document::ConfigDocument;
use crate::store::ConfigRevisionStore;
use client::Client;
use common::text::read_text_file;
use reqwest::Method;
use service_host::{Failure, send_change};

pub(crate) const ABOUT: &str = "Show and change the load balancer's configuration\n\n`set FILE` replaces it; `back REVISION` restores an earlier one.";

/// Far above what a node accepts.
const FILE_BYTES_MAX: usize = 16 << 20;

const OUTCOME_UNKNOWN: &str =
    "the change may have taken effect: `flotilla balancer` shows the current configuration";

/// `flotilla balancer`, `flotilla balancer set balancer.json`, and `flotilla balancer back 7`.
pub(crate) async fn run(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (revision, what) = match *words {
        [] => return show_config(&client).await,
        ["set", file] => {
            let json = read_text_file(file, FILE_BYTES_MAX)
                .map_err(|error| format!("cannot read {file}: {error}"))?;
            ConfigDocument::parse_and_validate(json.as_bytes())?;
            (submit_change(&client, Method::PUT, "", json.into()).await?, file)
        }
        ["back", revision] => {
            let number: u64 =
                revision.parse().map_err(|_| format!("a revision is a number, not {revision}"))?;
            (
                submit_change(&client, Method::POST, &format!("/revisions/{number}"), Vec::new()).await?,
                revision,
            )
        }
        _ => return Err("expected no arguments, set FILE, or back REVISION".into()),
    };
    Ok(format!("revision {revision}: {what}\n"))
}

async fn show_config(client: &Client) -> Result<String, Failure> {
    Ok(match ConfigRevisionStore::new(client.space(crate::SPACE)).current().await? {
        Some((revision, json)) => {
            format!("{}\nrevision {revision}\n", String::from_utf8_lossy(&json).trim_end())
        }
        None => "nothing is configured\n".to_owned(),
    })
}

/// Returns the new revision.
async fn submit_change(client: &Client, method: Method, path: &str, body: Vec<u8>) -> Result<u64, Failure> {
    let answer = send_change(client, (method, crate::SPACE, path), body, OUTCOME_UNKNOWN).await?;
    Ok(answer["revision"].as_u64().ok_or(format!("the answer names no revision; {OUTCOME_UNKNOWN}"))?)
}
