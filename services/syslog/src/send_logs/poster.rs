//! Posts batches of lines, and moves on to the next node when one fails.
//!
//! It uses only the given nodes: a token that is limited to the logs cannot list the others.

use bytes::Bytes;
use client::any_node::FailureKind::{Refused, Unavailable};
use client::any_node::{AnyNode, NodeFailure, RetryPolicy, is_transient_status};
use parking_lot::Mutex;
use reqwest::{StatusCode, Url};
use serde_json::Value;
use service_cli::Failure;
use service_cli::cause::RequestFailureCause;
use service_cli::credentials::process_credentials;
use service_cli::escape::escape_line;
use service_cli::terminal::print_note;
use std::collections::BTreeSet;
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A node gives up on an append before this.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Tells the node that the lines are decoded, so that it does not take the start of a batch for that of a file.
const CONTENT_TYPE: &str = "text/plain; format=lines";

pub(super) struct LogPoster {
    http: reqwest::Client,
    nodes: AnyNode,
    query: Vec<(&'static str, String)>,
}

impl LogPoster {
    /// `labels` are the query's parameters.
    pub(super) fn new(
        addresses: Vec<String>,
        labels: [(&'static str, Option<String>); 2],
    ) -> Result<Self, Failure> {
        let query = Vec::from_iter(labels.into_iter().filter_map(|(name, value)| Some((name, value?))));
        let http =
            process_credentials().http().connect_timeout(CONNECT_TIMEOUT).timeout(REQUEST_TIMEOUT).build();
        Ok(Self { http: http.map_err(Failure::from_error)?, nodes: AnyNode::new(addresses), query })
    }

    /// Returns once the lines are durable. Fails only if every node refuses them.
    pub(super) async fn post(&self, body: Bytes) -> Result<(), Failure> {
        let (body, reported) = (&body, &Mutex::new(BTreeSet::new()));
        let attempt = |node| async move {
            self.post_once(node, body.clone()).await.map(|()| node).inspect_err(|failure| {
                // Only once for each node, because this output may go to the journal that is being sent.
                if reported.lock().insert(node) {
                    let next = if failure.kind == Refused { "" } else { "; retrying" };
                    print_note(&escape_line(format!(
                        "cannot send lines to {node}: {}{next}",
                        failure.reason
                    )));
                }
            })
        };
        let policy = RetryPolicy::lasting(Duration::MAX).unless(|round| round.all(Refused));
        let posted = self.nodes.request(policy, attempt).await;
        let node = posted.map_err(|round| {
            Failure::Failed(escape_line(format!("every node refuses the lines: {round}")))
        })?;
        if !reported.lock().is_empty() {
            print_note(&format!("sending lines to {node}"));
        }
        Ok(())
    }

    async fn post_once(&self, address: &str, body: Bytes) -> Result<(), NodeFailure> {
        let url = Url::parse_with_params(&process_credentials().url(address, "/v1/logs"), &self.query);
        let url = url.map_err(|error| Refused.because(error.to_string()))?;
        let request = self.http.post(url).header("content-type", CONTENT_TYPE).body(body);
        let response = match request.send().await {
            Ok(response) => response,
            Err(error) => {
                return Err(node_failure(RequestFailureCause::from_error(&self.http, address, error).await));
            }
        };
        let status = response.status();
        // The status alone decides. The body is read so that the connection can be used again.
        let body = response.bytes().await.unwrap_or_default();
        if status.is_success() {
            return Ok(());
        }
        if let Some(cause) = RequestFailureCause::https_required(status, &body) {
            return Err(node_failure(cause));
        }
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        let why = problem["detail"].as_str().map_or_else(|| status.to_string(), str::to_owned);
        // A sender outlives a full disk.
        let is_temporary = is_transient_status(status.as_u16()) || status == StatusCode::INSUFFICIENT_STORAGE;
        Err(if is_temporary { Unavailable } else { Refused }.because(why))
    }
}

fn node_failure(cause: RequestFailureCause) -> NodeFailure {
    match cause.remedy {
        Some(_) => Refused.because(cause.with_advice()),
        None => Unavailable.because(cause.why),
    }
}
