//! Which nodes are live brokers. Each node asks every other for its advertised address, several times a second.
//!
//! Nothing is stored. A registration under a lease would take the lease's time and an election to disappear, while a killed
//! process refuses the very next probe. A node that is cut off says so, and is not advertised either.
//!
//! A broker is *idle* while it has no clients and every node is a responsive broker. It then probes rarely, and once more
//! before it serves its first client. It is never idle beside a failed node or a slow store, or each first client could wait for a timeout.

use crate::broker::{Broker, BrokerClusterView, BrokerInfo, ListenerAddress, broker_id};
use crate::cluster_id::ClusterIdSource;
use crate::connection_count::ConnectionCount;
use crate::settings::{ADVERTISE, AdvertisedAddresses, LISTENER, listener_names};
use axum::Json;
use axum::extract::State;
use client::{ClusterTopology, TopologyGroup, TopologyNode};
use common::btree::CollectBTree;
use futures_util::future::join_all;
use parking_lot::Mutex;
use proto::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service_host::{Failure, Host, Right, Routes, sleep_aligned};
use service_recipes::from_json;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

const PROBE_INTERVAL: Duration = Duration::from_millis(300);
const PROBE_TIMEOUT: Duration = Duration::from_millis(900);

/// An idle broker still needs a view, to expire the groups and transactions that it coordinates.
const IDLE_PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// A broker is dead after this many failed probes in a row. Counting probes, not time, keeps a pause of this process from
/// condemning the others.
const PROBE_FAILURES_MAX: u32 = 2;

/// How long an election may take after a broker's first failed probe, and the interval of the probes meanwhile.
const FAILOVER_TIMEOUT: Duration = Duration::from_millis(1_500);
const FAILOVER_PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// How long Metadata lists a broker that has failed, about as Kafka does. A transactional producer of librdkafka replaces a
/// group's dead coordinator only while that is listed; afterwards, `send_offsets_to_transaction` waits for it for ever.
const FAILED_BROKER_GRACE: Duration = Duration::from_secs(10);

/// What a node tells the others about its Kafka listener.
#[derive(Clone, Debug, Default, Deserialize, Serialize, JsonSchema)]
struct KafkaBrokerStatus {
    /// The host that clients connect to.
    host: String,
    /// The port that clients connect to.
    port: u16,
    /// Whether the node accepts clients and reaches the cluster.
    is_serving: bool,
    /// The addresses for clients of the listeners `internal` and `external`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    listeners: BTreeMap<String, ListenerAddress>,
}

/// This node's status, which its task writes and its route reads.
#[derive(Default)]
struct LocalBrokerStatus(Mutex<KafkaBrokerStatus>);

impl LocalBrokerStatus {
    fn read(&self, host: &Host) -> KafkaBrokerStatus {
        let status = self.0.lock().clone();
        KafkaBrokerStatus { is_serving: status.is_serving && !host.is_cut_off(), ..status }
    }
}

pub(crate) fn routes() -> Routes {
    Routes::new()
        .route("GET /broker", Right::Read, get_status, "getBroker", "Read this node's Kafka address")
        .serve_while_cut_off()
}

async fn get_status(State(host): State<Host>) -> Json<KafkaBrokerStatus> {
    Json(host.shared::<LocalBrokerStatus>().read(&host))
}

/// Keeps the broker's view up to date until the node stops.
pub(crate) async fn monitor_brokers(broker: Arc<Broker>, host: Host) -> Result<(), Failure> {
    let own = host.shared::<LocalBrokerStatus>();
    let topology = host.client().cluster().await?;
    let listed = topology.nodes.iter().find(|node| node.id == host.node());
    let http = &listed.ok_or("the cluster does not list this node yet")?.http;
    if broker.id() < 0 {
        return Err(format!("a Kafka broker's node id must be at most {}", i32::MAX).into());
    }
    *own.0.lock() = serving_status(&host, http)?;
    tokio::select! {
        () = host.stopping() => own.0.lock().is_serving = false,
        never = probe_brokers(&broker, &own, topology) => match never {},
    }
    Ok(())
}

/// The status of this node, whose HTTP address is `http`.
fn serving_status(host: &Host, http: &str) -> Result<KafkaBrokerStatus, Failure> {
    let advertised: AdvertisedAddresses = host.custom_setting(&ADVERTISE);
    let resolve = |name: &str| {
        let (host, port) = advertised.resolve(name, host.door_address(name)?, http)?;
        Some((name.to_owned(), ListenerAddress { host, port }))
    };
    let mut listeners = listener_names(host).filter_map(resolve).collect_map();
    for listener in advertised.listeners().filter(|name| !listeners.contains_key(*name)) {
        tracing::warn!(node = %host.node(), listener, "services.kafka.advertise names a listener that services.kafka.listen lacks");
    }
    let ListenerAddress { host, port } =
        listeners.remove(LISTENER).ok_or("services.kafka.listen has no address for the listener `kafka`")?;
    Ok(KafkaBrokerStatus { host, port, is_serving: true, listeners })
}

async fn probe_brokers(
    broker: &Broker,
    own: &LocalBrokerStatus,
    mut topology: ClusterTopology,
) -> Infallible {
    let host = &broker.host;
    let (mut live, mut failover_deadline) = (LiveBrokers::default(), None);
    let (mut last_live, mut id_source) = (BTreeMap::new(), ClusterIdSource::new(host));
    loop {
        let probes = topology.nodes.iter().map(|node| async move { (node.id, probe(host, own, node).await) });
        let (statuses, newer, id_refresh) = tokio::join!(
            join_all(probes),
            timeout(PROBE_TIMEOUT, host.client().cluster()),
            timeout(PROBE_TIMEOUT, id_source.refresh(host)),
        );
        let responsive = live.responsive_nodes();
        live.update(statuses);
        let is_prompt = newer.is_ok() && id_refresh.is_ok();
        if let Ok(Ok(newer)) = newer {
            topology = newer;
        }
        let (now, still_responsive) = (Instant::now(), live.responsive_nodes());
        // A further failure does not extend a failover, or a broker that flaps could keep clients waiting.
        if failover_deadline.is_none() && !responsive.is_subset(&still_responsive) {
            failover_deadline = Some(now + FAILOVER_TIMEOUT);
        }
        failover_deadline = failover_deadline.filter(|deadline| now < *deadline);
        let has_leader =
            |group: &TopologyGroup| group.leader.is_some_and(|node| still_responsive.contains(&node));
        let is_failing_over = failover_deadline.is_some() && !topology.groups.iter().all(has_leader);
        last_live.extend(live.list().into_iter().map(|broker| (broker.id, (broker, now))));
        last_live.retain(|_, (_, at)| now - *at < FAILED_BROKER_GRACE);
        let cluster_id = id_source.id(&topology.name).filter(|_| still_responsive.contains(&host.node()));
        let is_idle = broker.connections.is_zero()
            && is_prompt
            && cluster_id.is_some()
            && failover_deadline.is_none()
            && topology.nodes.iter().all(|node| still_responsive.contains(&node.id));
        broker.set_view(cluster_id.map(|cluster_id| BrokerClusterView {
            topology: topology.clone(),
            cluster_id,
            brokers: live.list(),
            recent_brokers: last_live.values().map(|(broker, _)| broker.clone()).collect(),
            is_failing_over,
            is_idle,
        }));
        if is_idle {
            pause_while_idle(&broker.connections).await;
        } else {
            sleep(if is_failing_over { FAILOVER_PROBE_INTERVAL } else { PROBE_INTERVAL }).await;
        }
    }
}

async fn pause_while_idle(connections: &ConnectionCount) {
    tokio::select! {
        biased;
        () = connections.wait_for_connection() => {}
        () = sleep_aligned(IDLE_PROBE_INTERVAL) => {}
    }
}

/// A node's status; `None` if it does not answer or does not run the service.
async fn probe(host: &Host, own: &LocalBrokerStatus, node: &TopologyNode) -> Option<KafkaBrokerStatus> {
    if node.id == host.node() {
        return Some(own.read(host));
    }
    from_json(&timeout(PROBE_TIMEOUT, host.look(&node.http, "/v1/kafka/broker")).await.ok()?.ok()?)
}

/// The live brokers, each with the number of its latest probes that failed.
#[derive(Default)]
struct LiveBrokers(BTreeMap<NodeId, (BrokerInfo, u32)>);

impl LiveBrokers {
    /// Applies one round of probes of all the cluster's nodes.
    fn update(&mut self, statuses: Vec<(NodeId, Option<KafkaBrokerStatus>)>) {
        let mut before = std::mem::take(&mut self.0);
        for (node, status) in statuses {
            let entry = match status {
                Some(KafkaBrokerStatus { host, port, is_serving, listeners }) => {
                    let address = ListenerAddress { host, port };
                    is_serving.then(|| (BrokerInfo { id: broker_id(node), address, listeners }, 0))
                }
                None => before.remove(&node).map(|(broker, failures)| (broker, failures + 1)),
            };
            self.0.extend(
                entry.filter(|(_, failures)| *failures < PROBE_FAILURES_MAX).map(|entry| (node, entry)),
            );
        }
    }

    /// The brokers that answered their last probe.
    fn responsive_nodes(&self) -> BTreeSet<NodeId> {
        self.0.iter().filter(|(_, (_, failures))| *failures == 0).map(|(node, _)| *node).collect_set()
    }

    fn list(&self) -> Vec<BrokerInfo> {
        self.0.values().map(|(broker, _)| broker.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    /// A client ends an idle broker's pause at once, whether it connects during the pause or just before it.
    #[tokio::test(start_paused = true)]
    async fn a_client_ends_the_idle_pause() {
        let (connections, start) = (ConnectionCount::default(), Instant::now());
        proto::timer_grid::set_simulated_origin(start.into_std());
        let mut pause = pin!(pause_while_idle(&connections));
        assert!(pause.as_mut().now_or_never().is_none());
        let (first, second) = (connections.register(), connections.register());
        pause.await;
        drop(first);
        pause_while_idle(&connections).await;
        assert_eq!((start.elapsed(), connections.is_zero()), (Duration::ZERO, false));
        drop(second);
        pause_while_idle(&connections).await;
        assert_eq!((start.elapsed(), connections.is_zero()), (IDLE_PROBE_INTERVAL, true));
    }

    /// A broker survives one lost probe but not two, and leaves at once if it says so or the cluster drops it.
    #[test]
    fn brokers_come_and_go() {
        let mut live = LiveBrokers::default();
        let mut round = |answers: &[Option<bool>]| {
            let status = |is_serving| KafkaBrokerStatus {
                host: "h".into(),
                port: 1,
                is_serving,
                ..Default::default()
            };
            live.update((1..).map(NodeId).zip(answers.iter().map(|answer| answer.map(status))).collect());
            Vec::from_iter(live.list().iter().map(|broker| broker.id))
        };
        assert_eq!(round(&[Some(true), Some(true), None]), [1, 2]);
        assert_eq!(round(&[Some(true), None, Some(true)]), [1, 2, 3]);
        assert_eq!(round(&[Some(true), None, Some(true)]), [1, 3]);
        assert_eq!(round(&[Some(false), Some(true)]), [2]);
    }
}
