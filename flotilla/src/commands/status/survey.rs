//! Collects node reports for `status`, `doctor` and `top`. Queries all nodes concurrently with a timeout, which bounds the
//! cost of a dead node.

use crate::node_fetcher::ReqwestNodeFetcher;
use cluster_doctor::{ClusterStatusReports, NodeStatusReport, TimedFetcher};
use cluster_health::NodeHttpFetcher;
use cluster_health::status::ClusterRoutingView;
use common::btree::CollectBTree;
use common::sort::SortIndirect;
use common::task::SpawnBoxed;
use futures_util::future::join_all;
use service_cli::nodes::no_answer_advice;
use service_cli::readyz::first_unready_reason;
use service_cli::{ConnectionAdvice, Failure, NodesFlag, credentials};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

/// Maximum nodes to query.
const NODES_MAX: usize = 1 << 10;

/// How long to wait for other seeds after the first responds, since one may know a later map.
const OTHER_SEEDS_WAIT: Duration = Duration::from_millis(250);

/// How long a group may lack a leader before a report says so. A transfer of leadership takes a few round trips and syncs.
const LEADER_TRANSFER_WAIT: Duration = Duration::from_secs(1);

const SURVEY_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Surveys the cluster that `seeds` belong to.
pub(crate) struct ClusterStatusCollector {
    pub(crate) reader: ReqwestNodeFetcher,
    pub(crate) seeds: BTreeSet<String>,
    timeout: Duration,
}

impl ClusterStatusCollector {
    /// Uses `nodes`, or those of `flotilla dev`, as seeds, with `timeout` per request.
    pub(crate) fn new(nodes: &NodesFlag, timeout: Duration) -> Result<Self, Failure> {
        let reader = ReqwestNodeFetcher::build(credentials::process_credentials().http().timeout(timeout))?;
        let seeds = nodes.seed_addresses()?.collect_set();
        match seeds.len() {
            ..=NODES_MAX => Ok(Self { reader, seeds, timeout }),
            more => Err(Failure::Usage(format!("--nodes names more than {NODES_MAX} nodes: {more}"))),
        }
    }

    /// Asks the seeds for the members, and then all of them for their status. Fails if none answers.
    pub(crate) async fn collect_reports(&self) -> Result<ClusterStatusReports, Failure> {
        let cluster = fetch_latest_view(&self.reader, &self.seeds).await;
        let reports = addresses_to_query(&cluster, &self.seeds).into_iter().map(|(address, id)| async move {
            NodeStatusReport::new(id, &address, self.reader.fetch_status(&address).await)
        });
        let reports = dedup_reports(&cluster, join_all(reports).await);
        let Some(unreachable) = all_unreachable_message(&reports) else {
            return Ok(ClusterStatusReports { cluster, reports });
        };
        // A node that refuses the token or the TLS settings has answered.
        if reports.iter().any(|report| report.error.as_ref().is_some_and(|error| error.remedy.is_some())) {
            return Err(Failure::Failed(unreachable));
        }
        let unready = first_unready_reason(self.seeds.clone()).await?;
        Err(Failure::Failed(unready.unwrap_or_else(|| format!("no node answered: {unreachable}"))))
    }

    /// Like [`Self::collect_reports`], but waits out a transfer of leadership, which a healthy cluster makes at any time.
    pub(crate) async fn collect_settled_reports(&self) -> Result<ClusterStatusReports, Failure> {
        let deadline = Instant::now() + LEADER_TRANSFER_WAIT.min(self.timeout);
        loop {
            let survey = self.collect_reports().await?;
            if survey.health().are_all_groups_serving() || Instant::now() >= deadline {
                return Ok(survey);
            }
            sleep(SURVEY_RETRY_INTERVAL).await;
        }
    }

    /// A reader with the same timeout, which a check can extend.
    pub(crate) fn timed_reader(&self) -> Result<TimedFetcher, Failure> {
        let reader = ReqwestNodeFetcher::build(credentials::process_credentials().http())?;
        Ok(TimedFetcher::new(self.timeout, move |address, path| {
            let reader = reader.clone();
            async move { reader.get_bytes(&address, &path).await.map_err(|cause| cause.why) }
        }))
    }
}

/// The view with the latest map among the seeds that respond promptly; empty if none does. A partitioned or lagging seed
/// would list outdated members.
async fn fetch_latest_view(reader: &ReqwestNodeFetcher, seeds: &BTreeSet<String>) -> ClusterRoutingView {
    let mut asking = JoinSet::new();
    for seed in seeds {
        let (reader, seed) = (reader.clone(), seed.clone());
        asking.spawn_boxed(async move { reader.get_json::<ClusterRoutingView>(&seed, "/v1/cluster").await });
    }
    let mut latest: Option<ClusterRoutingView> = None;
    let mut until = None;
    loop {
        let answer = match until {
            None => asking.join_next().await,
            Some(until) => timeout_at(until, asking.join_next()).await.unwrap_or(None),
        };
        match answer {
            None => return latest.unwrap_or_default(),
            Some(Ok(Ok(cluster))) => {
                until = until.or_else(|| Some(Instant::now() + OTHER_SEEDS_WAIT));
                latest = latest.into_iter().chain([cluster]).max_by_key(|cluster| cluster.epoch);
            }
            Some(Ok(Err(_)) | Err(_)) => {}
        }
    }
}

/// The addresses to query: the members' with their ids, and other seeds, which may be the only route to a member.
fn addresses_to_query(
    cluster: &ClusterRoutingView,
    seeds: &BTreeSet<String>,
) -> BTreeMap<String, Option<u64>> {
    let nodes = cluster.nodes.iter().take(NODES_MAX).map(|node| (node.http.clone(), Some(node.id)));
    // A seed that is a member's address is known by its id.
    seeds.iter().map(|seed| (seed.clone(), None)).chain(nodes).collect_map()
}

/// Keeps one report per node, sorted by id, unknown ids last. Prefers one with a status, then the advertised address. If the
/// members are known, drops non-members.
fn dedup_reports(cluster: &ClusterRoutingView, mut reports: Vec<NodeStatusReport>) -> Vec<NodeStatusReport> {
    let is_member = |report: &NodeStatusReport| {
        let of_ours = report.status.as_ref().is_none_or(|status| status.cluster == cluster.cluster);
        of_ours && cluster.nodes.iter().any(|node| report.id == Some(node.id))
    };
    reports.retain(|report| cluster.nodes.is_empty() || is_member(report));
    reports.sort_indirect_by_key(|report| {
        let is_known = cluster.nodes.iter().any(|node| node.http == report.address);
        (report.id.unwrap_or(u64::MAX), report.status.is_none(), !is_known, report.address.clone())
    });
    reports.dedup_by(|later, first| later.id.is_some() && later.id == first.id);
    reports
}

/// The errors with advice, if no node responded.
fn all_unreachable_message(reports: &[NodeStatusReport]) -> Option<String> {
    let errors =
        reports.iter().filter_map(|report| Some(format!("{}: {}", report.address, report.error.as_ref()?)));
    let errors: Vec<String> = errors.collect();
    let remedies = reports.iter().filter_map(|report| report.error.as_ref()?.remedy);
    let remedies: BTreeSet<&str> = remedies.map(ConnectionAdvice::advice).collect_set();
    let advice = match remedies.is_empty() {
        true => no_answer_advice().to_owned(),
        false => remedies.into_iter().collect::<Vec<_>>().join("; "),
    };
    (errors.len() == reports.len()).then(|| format!("{}; {advice}", errors.join("; ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use kvserver::service::{ClusterNodeAddress, NodeStatus};
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Starts a stub node that reports `epoch` once, and returns its address.
    async fn node_at(tasks: &mut JoinSet<()>, epoch: u64) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("a bound address").to_string();
        tasks.spawn_boxed(async move {
            let (mut stream, _) = listener.accept().await.expect("the command connects");
            let mut head = [0; 1 << 12];
            let read = stream.read(&mut head).await.expect("a request");
            assert!(head[..read].starts_with(b"GET /v1/cluster "));
            let view = ClusterRoutingView { epoch, ..ClusterRoutingView::default() };
            let body = serde_json::to_string(&view).expect("plain data");
            let length = body.len();
            let answer = format!("HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{body}");
            stream.write_all(answer.as_bytes()).await.expect("it listens");
        });
        address
    }

    /// A node is shown once, at an address that responds; non-members only if no member is known.
    #[test]
    fn each_node_is_shown_once() {
        let report = |id: Option<u64>, address: &str, cluster: Option<&str>| NodeStatusReport {
            id,
            address: address.to_owned(),
            status: cluster
                .map(|cluster| NodeStatus { cluster: cluster.to_owned(), ..NodeStatus::default() }),
            error: cluster.is_none().then(|| "connection refused".to_owned().into()),
        };
        let shown = |cluster: &ClusterRoutingView, reports: &[NodeStatusReport]| -> Vec<String> {
            dedup_reports(cluster, reports.to_vec()).into_iter().map(|report| report.address).collect()
        };
        // n1 is known by an inner address, and reached through a tunnel; n2 by both of its.
        let node = |id, http: &str| ClusterNodeAddress { id, http: http.to_owned() };
        let nodes = vec![node(1, "inner:1"), node(2, "n2:1")];
        let cluster = ClusterRoutingView { cluster: "c".to_owned(), nodes, ..ClusterRoutingView::default() };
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
        assert_eq!(shown(&ClusterRoutingView::default(), &reports[2..3]), ["stranger:1"]);
    }

    /// The view with the latest map wins, in any order of arrival.
    #[tokio::test]
    async fn the_latest_map_counts() {
        let (mut tasks, mut seeds) = (JoinSet::new(), BTreeSet::new());
        for epoch in [3, 9, 7] {
            seeds.insert(node_at(&mut tasks, epoch).await);
        }
        assert_eq!(
            fetch_latest_view(
                &ReqwestNodeFetcher(credentials::process_credentials().http().build().expect("a client")),
                &seeds
            )
            .await
            .epoch,
            9
        );
    }
}
