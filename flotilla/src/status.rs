//! `flotilla status`: the cluster at a glance. Owns the asking, all nodes at once and each with a deadline, so that
//! a dead node costs no more than that; what the answers add up to is `summary`'s.

mod summary;

use crate::arguments::parse_timeout;
use crate::cause::Cause;
use crate::credentials;
use crate::error::Error;
use crate::idle_nodes;
use crate::output::OutputFormat;
use crate::terminal::say;
use futures_util::future::join_all;
use kvserver::service::{ClusterView, MapJson, NodeStatus, SpaceJson, SpacesJson};
use serde::de::DeserializeOwned;
use serde_json::Value;
use service_cli::Nodes;
use service_cli::Remedy;
use service_cli::nodes::NO_ANSWER_ADVICE;
use service_cli::readyz::first_unready;
use service_host::{CLOCK_PATH, NodeClock};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;
use std::time::Duration;
pub(crate) use summary::{Report, Summary};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};

/// The most nodes that are asked.
const NODES_MAX: usize = 1 << 10;

/// How much longer than the first seed to answer the others are waited for: one may know a later map, and one that is
/// dead is to cost no more.
const OTHERS_TIME: Duration = Duration::from_millis(250);

/// No node's answer is longer.
const ANSWER_BYTES_MAX: usize = 16 << 20;

/// Shows nodes, groups, leaders, terms, lags, disk, memory and spaces.
///
/// Asks the given nodes for the cluster's members, then every one of them for its own state: where the
/// cluster knows it, or where it was given here, as through a tunnel. A node that does not answer in time is
/// shown as unreachable, and so are its replicas. A group is serving while its leader answers, was confirmed
/// by a quorum of late and has caught up with what it held before its start; where the leader cannot be
/// reached from here, by the word of a replica that has just heard from it. It has NO LEADER where no node
/// that answers knows one, and is NOT SERVING where one answers that has lost its quorum or is not ready yet.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  flotilla status
  flotilla status --nodes 10.0.0.1:7101,10.0.0.2:7101 --output json

Exit codes: 0 every group is serving, 1 a group is not or no node answered, 2 wrong command line.")]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    nodes: Nodes,
    /// What the answer looks like.
    #[arg(long, value_enum, default_value_t)]
    output: OutputFormat,
    /// How long to wait for each node: 500ms, 2s (or 2), 1m; at most 1m
    #[arg(long, value_name = "TIME", default_value = "2s", value_parser = parse_timeout)]
    timeout: Duration,
}

/// The way to ask a cluster's nodes, each within a time of its own.
pub(crate) struct Asker {
    pub(crate) http: reqwest::Client,
    pub(crate) seeds: BTreeSet<String>,
}

impl Asker {
    /// Begins with `nodes`, or those of `flotilla dev`.
    pub(crate) fn new(nodes: &Nodes, timeout: Duration) -> Result<Self, Error> {
        let http = credentials::own()
            .http()
            .timeout(timeout)
            .build()
            .map_err(|error| Error::Failed(format!("cannot make HTTP requests: {error}")))?;
        Ok(Self { http, seeds: addresses(nodes)? })
    }

    /// The cluster, and what each of its nodes says of itself, by id.
    ///
    /// # Errors
    /// Where none answers.
    pub(crate) async fn look(&self) -> Result<(ClusterView, Vec<Report>), Error> {
        let cluster = cluster(&self.http, &self.seeds).await;
        let reports = one_for_each(&cluster, reports(&self.http, by_address(&cluster, &self.seeds)).await);
        match all_unreachable(&reports) {
            Some(unreachable) => {
                let unready = first_unready(self.seeds.iter().cloned()).await?;
                Err(Error::Failed(unready.unwrap_or_else(|| format!("no node answered: {unreachable}"))))
            }
            None => Ok((cluster, reports)),
        }
    }
}

/// Runs the command.
pub(crate) async fn run(args: StatusArgs) -> Result<ExitCode, Error> {
    let asker = Asker::new(&args.nodes, args.timeout)?;
    let (cluster, reports) = asker.look().await?;
    let (spaces, skews, idle) = tokio::join!(
        spaces(&asker.http, &reports),
        clock_skews(&asker.http, &reports),
        idle(&asker.http, &reports)
    );
    let summary = Summary::of(reports, &cluster.groups)
        .with_spaces(spaces)
        .with_clock_skews(skews)
        .with_idle_nodes(idle);
    say(&match args.output {
        OutputFormat::Text => summary.to_text(),
        OutputFormat::Json => {
            let json = serde_json::to_string(&summary).expect("plain data with text keys is JSON");
            json + "\n"
        }
    })?;
    Ok(if summary.all_serve() { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

/// The nodes in `list`, each as `host:port`.
fn addresses(nodes: &Nodes) -> Result<BTreeSet<String>, Error> {
    let addresses: BTreeSet<String> = nodes.seeds()?.into_iter().collect();
    match addresses.len() {
        ..=NODES_MAX => Ok(addresses),
        more => Err(Error::Usage(format!("--nodes names more than {NODES_MAX} nodes: {more}"))),
    }
}

/// The cluster as the seed with the latest map describes it, of those that answer not long after the first;
/// an empty one where none does. One that was cut off, or has not caught up, would name nodes that are gone
/// and leave out those that came.
async fn cluster(http: &reqwest::Client, seeds: &BTreeSet<String>) -> ClusterView {
    let mut asking = JoinSet::new();
    for seed in seeds {
        let (http, seed) = (http.clone(), seed.clone());
        asking.spawn(async move { get::<ClusterView>(&http, &seed, "/v1/cluster").await });
    }
    let mut latest: Option<ClusterView> = None;
    let mut until = None;
    loop {
        let answer = match until {
            None => asking.join_next().await,
            Some(until) => timeout_at(until, asking.join_next()).await.unwrap_or(None),
        };
        match answer {
            None => return latest.unwrap_or_default(),
            Some(Ok(Ok(cluster))) => {
                until = until.or_else(|| Some(Instant::now() + OTHERS_TIME));
                latest = latest.into_iter().chain([cluster]).max_by_key(|cluster| cluster.epoch);
            }
            Some(Ok(Err(_)) | Err(_)) => {}
        }
    }
}

/// The members of the cluster by address, with their ids, and the seeds that the cluster does not know by
/// that address: another name of a member, perhaps the only one by which it is reached from here, or of no
/// member.
fn by_address(cluster: &ClusterView, seeds: &BTreeSet<String>) -> BTreeMap<String, Option<u64>> {
    let nodes = cluster.nodes.iter().take(NODES_MAX).map(|node| (node.http.clone(), Some(node.id)));
    // A seed that is a member's address is known by its id.
    seeds.iter().map(|seed| (seed.clone(), None)).chain(nodes).collect()
}

/// What is answered at each address.
async fn reports(http: &reqwest::Client, nodes: BTreeMap<String, Option<u64>>) -> Vec<Report> {
    let mut asking = JoinSet::new();
    for (address, id) in nodes {
        let http = http.clone();
        asking.spawn(async move {
            match get::<NodeStatus>(&http, &address, "/v1/status").await {
                Ok(status) => Report { id: Some(status.id), address, status: Some(status), error: None },
                Err(error) => Report { id, address, status: None, error: Some(error) },
            }
        });
    }
    asking.join_all().await
}

/// What the first node that answered tells of the spaces; nothing where it does not.
async fn spaces(http: &reqwest::Client, reports: &[Report]) -> Vec<SpaceJson> {
    let Some(report) = reports.iter().find(|report| report.status.is_some()) else { return Vec::new() };
    let told = get::<SpacesJson>(http, &report.address, "/v1/spaces").await;
    told.map(|told| told.spaces).unwrap_or_default()
}

/// The nodes that hold no data, by the map of the first node that answered; none if it has no map.
async fn idle(http: &reqwest::Client, reports: &[Report]) -> Vec<u64> {
    let Some(report) = reports.iter().find(|report| report.status.is_some()) else { return Vec::new() };
    let map = get::<MapJson>(http, &report.address, "/v1/cluster/map").await;
    map.map(|map| idle_nodes::find(&map)).unwrap_or_default()
}

/// How far each node that answered finds its clock ahead of most nodes', in milliseconds. Earlier builds do not tell.
async fn clock_skews(http: &reqwest::Client, reports: &[Report]) -> BTreeMap<u64, i64> {
    let skews = reports.iter().map(async |report| {
        let node = report.status.as_ref()?.id;
        Some((node, get::<NodeClock>(http, &report.address, CLOCK_PATH).await.ok()?.skew_ms))
    });
    join_all(skews).await.into_iter().flatten().collect()
}

/// One report for each node, by id; those whose id is not known last, by address. Of several the one that has an answer,
/// best by the address at which the cluster knows the node. Where the members are known, whatever is none is left out: a
/// seed that does not answer, or a node of another cluster.
fn one_for_each(cluster: &ClusterView, mut reports: Vec<Report>) -> Vec<Report> {
    let is_member = |report: &Report| {
        let of_ours = report.status.as_ref().is_none_or(|status| status.cluster == cluster.cluster);
        of_ours && cluster.nodes.iter().any(|node| report.id == Some(node.id))
    };
    reports.retain(|report| cluster.nodes.is_empty() || is_member(report));
    reports.sort_by_key(|report| {
        let is_known = cluster.nodes.iter().any(|node| node.http == report.address);
        (report.id.unwrap_or(u64::MAX), report.status.is_none(), !is_known, report.address.clone())
    });
    reports.dedup_by(|later, first| later.id.is_some() && later.id == first.id);
    reports
}

/// What the node at `address` answers to `GET path`, or why it does not.
pub(crate) async fn get<T: DeserializeOwned>(
    http: &reqwest::Client,
    address: &str,
    path: &str,
) -> Result<T, Cause> {
    let body = get_bytes(http, address, path).await?;
    let senseless = |error| format!("answered what is no status of a node: {error}").into();
    serde_json::from_slice(&body).map_err(senseless)
}

/// The same as it comes.
pub(crate) async fn get_bytes(http: &reqwest::Client, address: &str, path: &str) -> Result<Vec<u8>, Cause> {
    let mut response = match http.get(credentials::own().url(address, path)).send().await {
        Ok(response) => response,
        Err(error) => return Err(Cause::of(http, address, error).await),
    };
    let status = response.status();
    let mut body = Vec::new();
    loop {
        match response.chunk().await {
            Ok(Some(chunk)) if body.len() + chunk.len() > ANSWER_BYTES_MAX => {
                return Err(format!("answered more than {ANSWER_BYTES_MAX} bytes").into());
            }
            Ok(Some(chunk)) => body.extend_from_slice(&chunk),
            Ok(None) => break,
            Err(error) => return Err(Cause::of(http, address, error).await),
        }
    }
    if let Some(cause) = Cause::https_required(status, &body) {
        return Err(cause);
    }
    if !status.is_success() {
        let problem: Value = serde_json::from_slice(&body).unwrap_or_default();
        let detail = problem["detail"].as_str().map(|detail| format!(": {detail}")).unwrap_or_default();
        return Err(Cause { why: format!("answered {status}{detail}"), remedy: Remedy::of_status(status) });
    }
    Ok(body)
}

/// Why none of them has answered, where that is so, and what to do.
fn all_unreachable(reports: &[Report]) -> Option<String> {
    let errors =
        reports.iter().filter_map(|report| Some(format!("{}: {}", report.address, report.error.as_ref()?)));
    let errors: Vec<String> = errors.collect();
    let remedies = reports.iter().filter_map(|report| report.error.as_ref()?.remedy);
    let remedies: BTreeSet<&str> = remedies.map(Remedy::advice).collect();
    let advice = match remedies.is_empty() {
        true => NO_ANSWER_ADVICE.to_owned(),
        false => remedies.into_iter().collect::<Vec<_>>().join("; "),
    };
    (errors.len() == reports.len()).then(|| format!("{}; {advice}", errors.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvserver::service::ClusterNode;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// A node that answers once, however it is asked, that the map is at `epoch`; its address.
    async fn node_at(tasks: &mut JoinSet<()>, epoch: u64) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound address").to_string();
        tasks.spawn(async move {
            let (mut stream, _) = listener.accept().await.expect("the command connects");
            let mut head = [0; 1 << 12];
            let read = stream.read(&mut head).await.expect("a request");
            assert!(head[..read].starts_with(b"GET /v1/cluster "));
            let view = ClusterView { epoch, ..ClusterView::default() };
            let body = serde_json::to_string(&view).expect("plain data");
            let length = body.len();
            let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}");
            stream.write_all(answer.as_bytes()).await.expect("it listens");
        });
        address
    }

    /// A node is shown once, by an address that answers; what is no member only where no member is known.
    #[test]
    fn each_node_is_shown_once() {
        let report = |id: Option<u64>, address: &str, cluster: Option<&str>| Report {
            id,
            address: address.to_owned(),
            status: cluster
                .map(|cluster| NodeStatus { cluster: cluster.to_owned(), ..NodeStatus::default() }),
            error: cluster.is_none().then(|| "connection refused".to_owned().into()),
        };
        let shown = |cluster: &ClusterView, reports: &[Report]| -> Vec<String> {
            one_for_each(cluster, reports.to_vec()).into_iter().map(|report| report.address).collect()
        };
        // n1 is known by an inner address, and reached through a tunnel; n2 by both of its.
        let node = |id, http: &str| ClusterNode { id, http: http.to_owned() };
        let nodes = vec![node(1, "inner:1"), node(2, "n2:1")];
        let cluster = ClusterView { cluster: "c".to_owned(), nodes, ..ClusterView::default() };
        let reports = [
            report(Some(1), "inner:1", None),
            report(Some(1), "localhost:9", Some("c")),
            report(None, "stranger:1", None),
            report(Some(2), "alias:1", Some("c")),
            report(Some(2), "n2:1", Some("c")),
            report(Some(2), "stranger:1", Some("d")),
            report(Some(3), "removed:1", Some("c")),
        ];
        assert_eq!(shown(&cluster, &reports), ["localhost:9", "n2:1"]);
        assert_eq!(shown(&ClusterView::default(), &reports[2..3]), ["stranger:1"]);
    }

    /// Of several descriptions of the cluster the one by the latest map counts, whichever comes first.
    #[tokio::test]
    async fn the_latest_map_counts() {
        let (mut tasks, mut seeds) = (JoinSet::new(), BTreeSet::new());
        for epoch in [3, 9, 7] {
            seeds.insert(node_at(&mut tasks, epoch).await);
        }
        assert_eq!(cluster(&credentials::own().http().build().expect("a client"), &seeds).await.epoch, 9);
    }
}
