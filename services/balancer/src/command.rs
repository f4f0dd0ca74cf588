//! `flotilla balancer`. Changes go through the service's routes and never to its keys, so the command needs the routes' permission
//! and leaves their audit entry.

use crate::document::ConfigDocument;
use crate::store::Revisions;
use client::Client;
use reqwest::Method;
use serde_json::Value;
use service_host::{Failure, deepest};
use std::time::Duration;

pub(crate) const ABOUT: &str = "Show and change the load balancer's configuration\n\n`set FILE` replaces it; `back REVISION` restores an earlier one.";

const PATH: &str = "/v1/balancer";

/// How long the command waits for the answer to a change. The node gives up earlier and says why.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(60);

const OUTCOME_UNKNOWN: &str =
    "the change may have taken effect: `flotilla balancer` shows the current configuration";

/// `flotilla balancer`, `flotilla balancer set balancer.json`, and `flotilla balancer back 7`.
pub(crate) async fn run(client: Client, words: Vec<String>) -> Result<String, Failure> {
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let (revision, what) = match *words {
        [] => return show(&client).await,
        ["set", file] => {
            let json = std::fs::read(file).map_err(|error| format!("cannot read {file}: {error}"))?;
            ConfigDocument::read(&json)?;
            (change(&client, Method::PUT, PATH, json).await?, file)
        }
        ["back", revision] => {
            let number: u64 =
                revision.parse().map_err(|_| format!("a revision is a number, not {revision}"))?;
            (
                change(&client, Method::POST, &format!("{PATH}/revisions/{number}"), Vec::new()).await?,
                revision,
            )
        }
        _ => return Err("say nothing, set FILE, or back REVISION".into()),
    };
    Ok(format!("revision {revision}: {what}\n"))
}

async fn show(client: &Client) -> Result<String, Failure> {
    Ok(match Revisions::new(client.space(crate::SPACE)).current().await? {
        Some((revision, json)) => {
            format!("{}\nrevision {revision}\n", String::from_utf8_lossy(&json).trim_end())
        }
        None => "nothing is configured\n".to_owned(),
    })
}

/// Sends a change to one node and returns the new revision. It is never repeated, since that could undo another admin's change.
async fn change(client: &Client, method: Method, path: &str, body: Vec<u8>) -> Result<u64, Failure> {
    let node = serving_node(client).await?;
    let credentials = client.credentials();
    let request =
        credentials.http().timeout(CHANGE_TIMEOUT).build()?.request(method, credentials.url(&node, path));
    let unanswered = |error: reqwest::Error| match error.is_connect() {
        true => format!("cannot connect to {node}: {}", deepest(&error)),
        false => format!("{node} did not answer: {}; {OUTCOME_UNKNOWN}", deepest(&error)),
    };
    let response = request.body(body).send().await.map_err(unanswered)?;
    let status = response.status();
    let answer = serde_json::from_slice::<Value>(&response.bytes().await.map_err(unanswered)?);
    let answer = answer.map_err(|_| format!("{node} answered {status} without JSON; {OUTCOME_UNKNOWN}"))?;
    if let Some(revision) = answer["revision"].as_u64().filter(|_| status.is_success()) {
        return Ok(revision);
    }
    let text = |member: &str| answer[member].as_str().unwrap_or_default();
    Err(match text("outcome") {
        "none" => format!("{}: {}", text("code"), text("detail")).into(),
        _ => format!("{node} answered {status}: {}; {OUTCOME_UNKNOWN}", text("detail")).into(),
    })
}

/// The address of a node that runs the balancer and answers.
async fn serving_node(client: &Client) -> Result<String, Failure> {
    let mut last = Failure::from("no node is known");
    for node in client.cluster().await?.nodes {
        match client.look(&node.http, PATH).await {
            Ok(_) => return Ok(node.http),
            Err(error) => last = error.into(),
        }
    }
    Err(last)
}
