//! What the clients of a node's services send by HTTP, and what they do not.

use client::{
    Client, Code, Config, Error, FailureOutcome, Request, Response, Transport, TransportError, WatchTarget,
    WritePrecondition,
};
use futures_util::future::{BoxFuture, join, join_all};
use in_process::InProcessTransport;
use proto::{FormatLevel, NodeId};
use raftstore::{SimulatedClock, SimulatedNetwork};
use simulated_cluster::{ClusterConfig, SimulatedCluster, host, http_address};
use simulated_http::Http;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use traces::Tracer;

const MINUTE: Duration = Duration::from_secs(60);
const WATCHES_MAX: usize = 2;

/// HTTP that records the path of each request.
#[derive(Debug)]
struct RecordedHttp {
    http: Http,
    paths: Mutex<Vec<String>>,
}

impl RecordedHttp {
    fn take_paths(&self) -> Vec<String> {
        std::mem::take(&mut self.paths.lock().expect("nothing panics under this lock"))
    }
}

impl Transport for RecordedHttp {
    fn send<'a>(&'a self, request: Request<'a>) -> BoxFuture<'a, Result<Response, TransportError>> {
        self.paths.lock().expect("nothing panics under this lock").push(request.path.to_owned());
        Transport::send(&self.http, request)
    }
}

/// The clients of a node's services.
struct ServiceNode {
    client: Client,
    founder: Client,
    http: Arc<RecordedHttp>,
}

/// Three ready nodes, and their cluster. HTTP has a network of its own.
async fn start_cluster() -> (Vec<ServiceNode>, SimulatedCluster) {
    let cluster = SimulatedCluster::new(ClusterConfig { shards: 4, ..ClusterConfig::default() });
    let clients = SimulatedNetwork::new();
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(start_node(id, &cluster, &clients).await);
    }
    for node in cluster.founders().map(|id| cluster.node(id)) {
        node.ready(MINUTE).await.expect("the cluster forms");
        node.reaches(FormatLevel::LATEST).await;
    }
    (nodes, cluster)
}

async fn start_node(id: u64, cluster: &SimulatedCluster, clients: &SimulatedNetwork) -> ServiceNode {
    let (sender, service) = oneshot::channel();
    let mut setup = cluster.setup(id);
    setup.dependencies.clients = clients.host(&host(id));
    setup.dependencies.clock = Arc::new(SimulatedClock::starting_at(1_000_000_000_000));
    setup.dependencies.mount = Some(Box::new(move |service| {
        assert!(sender.send(service).is_ok(), "the test waits for the node");
        Default::default()
    }));
    cluster.start_from(id, setup).await.expect("the node starts");
    let service = service.await.expect("the node has mounted its services");
    let http = Arc::new(RecordedHttp { http: Http::new(clients.host(&host(id))), paths: Mutex::default() });
    let config = Config { seeds: vec![http_address(id)], ..Config::default() };
    let [client, founder] = InProcessTransport::create_clients(
        NodeId(id),
        (service, Tracer::default()),
        (http.clone(), config),
        WATCHES_MAX,
    );
    ServiceNode { client, founder, http }
}

fn code_of<T: std::fmt::Debug>(result: Result<T, Error>) -> Code {
    match result {
        Err(Error::Rejected { code, .. }) => code,
        other => panic!("expected a rejection: {other:?}"),
    }
}

/// A service's lease, sequence, watch, transaction, items and cluster view cause no HTTP request, and each kind of operation
/// creates the service's space on first use.
#[tokio::test(start_paused = true)]
async fn services_send_no_http() {
    let (nodes, _cluster) = start_cluster().await;
    let ServiceNode { client, founder, http, .. } = &nodes[0];
    assert_eq!(founder.cluster().await.unwrap().nodes.len(), 3);
    assert_eq!(code_of(client.space("watched").put_next("jobs/", "a").await), Code::UnknownSpace);
    assert_eq!(founder.space("numbered").put_next("jobs/", "a").await.unwrap().number, 1);
    assert_eq!(founder.space("raised").raise_sequence("jobs/", 7).await.unwrap(), 7);
    assert!(founder.space("transacted").transaction().put("k", "v").commit().await.unwrap().held);
    founder.space("batched").put("k", "v").await.unwrap();

    let service = founder.space("watched");
    let mut watch = service.watch(WatchTarget::key("k").with_values()).await.unwrap();
    assert!(timeout(MINUTE, watch.next()).await.is_err(), "keep-alives replace probes in an idle watch");
    let mut lease = service.lease(MINUTE).await.unwrap();
    service.transaction().put_leased("k", "v", lease.id()).commit().await.unwrap();
    assert_eq!(watch.next().await.unwrap().changes[0].value.as_deref(), Some(&b"v"[..]));
    assert!(service.following("0-0").unwrap().get("k").await.is_ok());
    assert_eq!(service.transact(async |draft| draft.put_next("jobs/", "a").await).await.unwrap().number, 1);
    lease.keep_alive().await.unwrap();
    let id = lease.id();
    assert!(service.lease_ttl(&http_address(1), id).await.unwrap().is_some());
    lease.revoke().await.unwrap();
    assert_eq!(service.resume_lease(id).await.unwrap_err(), Error::NotFound);
    assert_eq!(http.take_paths(), [""; 0]);

    service.look(&http_address(2), "/v1/status").await.unwrap();
    assert_eq!(http.take_paths(), ["/v1/status"]);
}

/// The limits of the HTTP API bind services too, and no operation reaches the space of tokens.
#[tokio::test(start_paused = true)]
async fn services_keep_the_limits() {
    let (nodes, _cluster) = start_cluster().await;
    let client = &nodes[0].client;
    let limits = client.cluster().await.unwrap().limits;
    let (long_key, long_value) = (vec![b'k'; limits.key_bytes_max + 1], vec![0; limits.value_bytes_max + 1]);
    assert_eq!(code_of(client.lease(Duration::ZERO).await), Code::BadRequest);
    assert_eq!(code_of(client.put_next("", "v").await), Code::BadRequest);
    assert_eq!(code_of(client.put_next(&long_key, "v").await), Code::KeyTooLarge);
    assert_eq!(code_of(client.put_next("jobs/", long_value).await), Code::ValueTooLarge);
    assert_eq!(code_of(client.raise_sequence("jobs/", 0).await), Code::BadRequest);
    assert_eq!(code_of(client.raise_sequence("", 1).await), Code::BadRequest);
    assert_eq!(code_of(client.raise_sequence(&long_key, 1).await), Code::KeyTooLarge);

    let tokens = nodes[0].founder.space(access::SPACE);
    assert_eq!(code_of(tokens.get("k").await), Code::Forbidden);
    assert_eq!(code_of(tokens.put_next("k", "v").await), Code::Forbidden);
    assert_eq!(code_of(tokens.watch(WatchTarget::prefix("")).await), Code::Forbidden);
    assert_eq!(code_of(client.transaction().space(access::SPACE).get("k").commit().await), Code::Forbidden);

    for _ in 0..WATCHES_MAX {
        let mut watch = client.watch(WatchTarget::key("k")).await.unwrap();
        common::task::spawn(async move { watch.next().await });
    }
    sleep(Duration::from_secs(1)).await;
    client.watch(WatchTarget::key("k")).await.unwrap();
    assert_eq!(nodes[0].http.take_paths().len(), 1, "another node serves the watch beyond the limit");
}

/// A service whose node is cut off from its peers still watches and renews its lease, by HTTP to another node.
#[tokio::test(start_paused = true)]
async fn a_cut_off_service_fails_over() {
    let (nodes, cluster) = start_cluster().await;
    let (service, other) = (&nodes[0].client, &nodes[1].client);
    service.cluster().await.unwrap();
    let mut lease = service.lease(10 * MINUTE).await.unwrap();
    let mut watch = service.watch(WatchTarget::key("k")).await.unwrap();
    let changes = common::task::spawn(async move { watch.next().await });
    sleep(Duration::from_secs(3)).await;
    cluster.partition(&[1]);
    sleep(Duration::from_secs(10)).await;
    other.put("k", "v").await.unwrap();
    let changes = timeout(MINUTE, changes).await.expect("the watch has left its node");
    assert_eq!(changes.unwrap().unwrap().changes[0].key, "k");
    lease.keep_alive().await.unwrap();
}

/// While the nodes are cut off in turn, each addition that succeeds gets a sum of its own, and none is lost or counted twice.
#[tokio::test(start_paused = true)]
async fn additions_count_once_under_partitions() {
    let (nodes, cluster) = start_cluster().await;
    let (sums, unknown, is_over) = (RefCell::new(BTreeSet::new()), Cell::new(0), Cell::new(false));
    let count = async |client: &Client| {
        while !is_over.get() {
            let floor = sums.borrow().last().copied().unwrap_or(0);
            match client.increment("n", 1).await {
                Ok(counted) => assert!(counted.value > floor && sums.borrow_mut().insert(counted.value)),
                Err(error) => {
                    unknown.update(|count| count + usize::from(error.outcome() == FailureOutcome::Unknown))
                }
            }
            sleep(Duration::from_millis(100)).await;
        }
    };
    let faults = async {
        for node in [1, 2, 3, 1, 2, 3] {
            cluster.deafen(node);
            sleep(Duration::from_secs(4)).await;
            cluster.heal();
            sleep(Duration::from_secs(2)).await;
        }
        is_over.set(true);
    };
    join(faults, join_all(nodes.iter().map(|node| count(&node.client)))).await;
    let (client, acknowledged) = (&nodes[0].client, sums.borrow().len());
    let total = client.increment("n", 0).await.unwrap().value as usize;
    assert!(
        acknowledged > 100 && (acknowledged..=acknowledged + unknown.get()).contains(&total),
        "{total} for {acknowledged}"
    );
    assert_eq!(code_of(client.increment("n", i64::MAX).await), Code::BadRequest);
    let absent = client.increment_if("n", 1, WritePrecondition::Absent).await;
    assert!(matches!(absent, Err(Error::VersionMismatch { .. })), "{absent:?}");
}

/// A service whose space the controller refuses gets that reason at once, and not "there is no space".
#[tokio::test(start_paused = true)]
async fn a_refused_space_names_its_cause() {
    let (nodes, _cluster) = start_cluster().await;
    let founder = &nodes[0].founder;
    for number in 0..proto::USER_SPACES_MAX {
        founder.space(format!("customer{number}")).get("k").await.unwrap();
    }
    let refusal = founder.space("one-more").put("k", "v").await.unwrap_err();
    assert!(
        !refusal.retryable() && refusal.to_string().contains("as many spaces as there can be"),
        "{refusal}"
    );
    founder.space("registry").put("k", "v").await.unwrap();
}
