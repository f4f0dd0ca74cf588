//! `flotilla ready`: whether nodes serve, as an exit code. Owns the asking again until they do or the time is over;
//! what keeps a node from serving, it says itself at `/readyz`.

use crate::arguments::{NODES_DEFAULT, nodes_help, parse_nodes, parse_wait};
use crate::cause::{self, Cause};
use crate::credentials;
use crate::error::Error;
use crate::terminal::say;
use futures_util::future::join_all;
use reqwest::StatusCode;
use serde_json::Value;
use std::process::ExitCode;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// The pause before the command asks a node again.
const PACE: Duration = Duration::from_millis(100);

/// The longest time for one answer: a node that died before it answered is asked again.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// How the reason of a node that answers 503 begins.
const NOT_READY: &str = "is not ready: ";

/// Waits until every one of the given nodes is ready.
///
/// A node is ready while its own replicas serve, once its tokens and endpoints work. This is the health check of a container that runs a node, and what a
/// script asks that has started some.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flotilla ready --timeout 1m                     the three nodes of `flotilla dev`
  flotilla ready --nodes 127.0.0.1:7101           one node

Exit codes: 0 all are ready, 1 one is not, with the reason, 2 wrong command line.")]
pub(crate) struct ReadyArgs {
    #[arg(long, value_name = "URL,URL", help = nodes_help())]
    pub(crate) nodes: Option<String>,
    /// How long to wait for them: 500ms, 2s (or 2), 10m
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_wait)]
    timeout: Duration,
}

/// Runs the command.
pub(crate) async fn run(args: ReadyArgs) -> Result<ExitCode, Error> {
    let until = Instant::now() + args.timeout;
    let http = http_client()?;
    let nodes = parse_nodes(args.nodes.as_deref().unwrap_or(NODES_DEFAULT))?;
    let mut waiting = JoinSet::new();
    for node in &nodes {
        let (http, node) = (http.clone(), node.clone());
        waiting.spawn(async move { ready(&http, &node, until).await.map_err(|why| format!("{node} {why}")) });
    }
    let missing: Vec<String> = waiting.join_all().await.into_iter().filter_map(Result::err).collect();
    if !missing.is_empty() {
        return Err(Error::Failed(missing.join("; ")));
    }
    say(&format!("ready: {}\n", nodes.join(" ")))?;
    Ok(ExitCode::SUCCESS)
}

/// Those of `nodes` that answer that they are not ready, each with its reason. `/readyz` answers where nothing else does: before
/// the cluster has formed, no token is known.
pub(crate) async fn unready(nodes: impl IntoIterator<Item = String>) -> Result<Vec<(String, String)>, Error> {
    let http = &http_client()?;
    let reasons = nodes.into_iter().map(|node| async move {
        let why = ask(http, &node).await.err()?.why.strip_prefix(NOT_READY)?.to_owned();
        Some((node, why))
    });
    Ok(join_all(reasons).await.into_iter().flatten().collect())
}

/// Why the first of `nodes` that answers is not ready, to replace a command's "no node answered".
pub(crate) async fn first_unready(nodes: impl IntoIterator<Item = String>) -> Result<Option<String>, Error> {
    Ok(unready(nodes).await?.first().map(|(node, why)| format!("{node} {NOT_READY}{why}")))
}

fn http_client() -> Result<reqwest::Client, Error> {
    let built = credentials::own().http().timeout(ANSWER_TIME_MAX).build();
    built.map_err(|error| Error::Failed(format!("cannot make HTTP requests: {error}")))
}

/// Asks until the node is ready.
///
/// # Errors
/// What it lacked when the time was over.
async fn ready(http: &reqwest::Client, node: &str, until: Instant) -> Result<(), String> {
    let mut missing = "did not answer in time".to_owned();
    while let Ok(asked) = timeout_at(until, ask(http, node)).await {
        match asked {
            Ok(()) => return Ok(()),
            // Time alone changes nothing there.
            Err(cause) if cause.remedy.is_some() => return Err(cause.advised()),
            Err(cause) => missing = cause.why,
        }
        if Instant::now() + PACE >= until {
            break;
        }
        sleep(PACE).await;
    }
    Err(missing)
}

async fn ask(http: &reqwest::Client, node: &str) -> Result<(), Cause> {
    let unanswered = |error| Cause::from(format!("did not answer: {}", cause::chain(error)));
    let response = match http.get(credentials::own().url(node, "/readyz")).send().await {
        Ok(response) => response,
        Err(error) => {
            let misfit = Cause::misfit(http, node, &error).await;
            let misfit = misfit.map(|cause| Cause { why: format!("did not answer: {cause}"), ..cause });
            return Err(misfit.unwrap_or_else(|| unanswered(error)));
        }
    };
    match response.status() {
        StatusCode::OK => Ok(()),
        StatusCode::SERVICE_UNAVAILABLE => {
            let body = response.text().await.map_err(unanswered)?;
            let problem: Value = serde_json::from_str(&body).unwrap_or_default();
            Err(format!("{NOT_READY}{}", problem["detail"].as_str().unwrap_or(body.trim())).into())
        }
        other => match Cause::https_required(other, &response.bytes().await.map_err(unanswered)?) {
            Some(cause) => Err(Cause { why: format!("did not answer: {cause}"), ..cause }),
            None => Err(format!("answered {other}: it is no node of flotilla").into()),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    const READY: &str = "HTTP/1.1 200 OK\r\ncontent-length: 6\r\nconnection: close\r\n\r\nready\n";

    const LEADERLESS: &str = "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 29\r\nconnection: close\r\n\r\n\
                              {\"detail\":\"g1 has no leader\"}";

    /// A node that gives each of `answers` once, then goes away; its address.
    async fn node(answers: Vec<&'static str>) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound address").to_string();
        tokio::spawn(async move {
            for answer in answers {
                let (mut stream, _) = listener.accept().await.expect("the command connects");
                let mut head = [0; 1 << 12];
                let read = stream.read(&mut head).await.expect("a request");
                assert!(head[..read].starts_with(b"GET /readyz "));
                stream.write_all(answer.as_bytes()).await.expect("it listens");
            }
        });
        address
    }

    /// The command asks a node that is not ready yet again until it is.
    #[tokio::test]
    async fn a_node_that_starts_is_waited_for() {
        let node = node(vec![LEADERLESS, LEADERLESS, READY]).await;
        let args = ReadyArgs { nodes: Some(node), timeout: Duration::from_secs(60) };
        assert_eq!(run(args).await.expect("it is ready"), ExitCode::SUCCESS);
    }

    /// Every node has to be ready, and of one that is not, its own reason is told.
    #[tokio::test]
    async fn every_node_counts() {
        let (well, ill) = (node(vec![READY]).await, node(vec![LEADERLESS]).await);
        let args = ReadyArgs { nodes: Some(format!("{well},{ill}")), timeout: PACE };
        let why = run(args).await.expect_err("one is not ready").to_string();
        assert_eq!(why, format!("{ill} is not ready: g1 has no leader"));
    }
}
