//! Drives the election: probes the other nodes, and announces what changes.
//!
//! A node begins to probe when a client or another node first asks it, so a cluster without Sentinel clients pays nothing.

use super::election::{MasterElection, ProbeOutcome, SentinelMaster, SentinelStatus, TICK_INTERVAL};
use super::events::SentinelEventLog;
use super::settings::{AdvertisedAddress, MASTER_NAME, MasterName};
use client::{Request, TopologyNode};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use service_host::{Failure, Host, Right, Routes, Task, with_state};
use service_recipes::from_json;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

/// Allows for a TLS handshake over a slow link. The election judges silence by its own ticks.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a client's query waits for the master's reply or for a failover.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

const TOPOLOGY_INTERVAL: Duration = Duration::from_secs(2);

/// A node's sentinel.
#[derive(Debug)]
pub(crate) struct Sentinel {
    pub(super) host: Host,
    pub(super) master_name: String,
    pub(super) election: watch::Sender<MasterElection>,
    pub(crate) events: SentinelEventLog,
    /// The number of the latest query; 0 while nobody has asked.
    last_query: watch::Sender<u64>,
}

/// A node's ID in the form of Redis' `run_id`.
pub(crate) fn run_id(node: u64) -> String {
    format!("{node:040x}")
}

impl Sentinel {
    pub(crate) fn new(host: &Host) -> Self {
        let MasterName(master_name) = host.custom_setting(&MASTER_NAME);
        let (election, events, last_query) = Default::default();
        Self { host: host.clone(), master_name, election, events, last_query }
    }

    pub(crate) fn task(self: &Arc<Self>) -> Task {
        Task::on_every_node("sentinel", with_state(self, async |sentinel: Arc<Self>, _| sentinel.run().await))
    }

    pub(crate) fn add_route(self: &Arc<Self>, routes: Routes) -> Routes {
        let sentinel = self.clone();
        let get_status = move || std::future::ready(axum::Json(sentinel.answer_probe()));
        routes
            .route(
                "GET /sentinel",
                Right::Write,
                get_status,
                "getSentinel",
                "Read which node Sentinel clients use",
            )
            .serve_while_cut_off()
    }

    /// Whether a client has asked this node or another for the master.
    pub(crate) fn is_in_use(&self) -> bool {
        *self.last_query.borrow() > 0
    }

    /// Waits until the master has proved alive or is replaced. A client that asks has often just lost its connection.
    pub(super) async fn confirm_master(&self) {
        self.last_query.send_modify(|last| *last += 1);
        let query = *self.last_query.borrow();
        let mut election = self.election.subscribe();
        if timeout(QUERY_TIMEOUT, election.wait_for(|election| election.can_answer(query))).await.is_err() {
            tracing::debug!("this node does not reach the Sentinel master");
        }
    }

    /// Changes the election and announces the effects. A node that named no master before announces nothing: its subscribers have
    /// learned of a failover from the others, and would reconnect a second time.
    pub(super) fn update(&self, change: impl FnOnce(&mut MasterElection)) {
        self.election.send_modify(|election| {
            let (old, was_serving) = (election.master().cloned(), election.serving_nodes());
            change(election);
            let (Some(old), Some(new)) = (old, election.master()) else { return };
            let serving = election.serving_nodes();
            for (channel, nodes, others) in
                [("+sdown", &was_serving, &serving), ("+sentinel", &serving, &was_serving)]
            {
                for (node, address) in nodes.iter().filter(|(node, _)| !others.contains_key(*node)) {
                    let (id, name) = (run_id(*node), &self.master_name);
                    self.events.publish(channel, format!("sentinel {id} {address} @ {name} {}", old.address));
                }
            }
            if old.address != new.address {
                self.announce_failover(&old, new, election);
            }
        });
    }

    fn announce_failover(&self, old: &SentinelMaster, new: &SentinelMaster, election: &MasterElection) {
        tracing::info!(from = old.node, to = new.node, "Sentinel clients move to another node");
        let (name, serving) = (&self.master_name, election.serving_nodes());
        let instance = format!("master {name} {}", old.address);
        if !serving.contains_key(&old.node) {
            self.events.publish("+sdown", instance.clone());
            self.events
                .publish("+odown", format!("{instance} #quorum {}/{}", serving.len(), election.quorum()));
        }
        self.events.publish("+new-epoch", new.epoch.to_string());
        self.events.publish("+failover-end", instance);
        self.events.publish("+switch-master", format!("{name} {} {}", old.address, new.address));
    }

    fn answer_probe(&self) -> SentinelStatus {
        if !self.is_in_use() {
            self.last_query.send_modify(|last| *last += 1);
        }
        let address = self.serving_address();
        SentinelStatus { address, ..self.election.borrow().status() }
    }

    /// This node's address, if it takes clients.
    fn serving_address(&self) -> Option<AdvertisedAddress> {
        if self.host.is_cut_off() || self.host.stopping().now_or_never().is_some() {
            return None;
        }
        let topology = self.host.client().cached_cluster();
        let own = topology.nodes.iter().find(|node| node.id == self.host.node())?;
        AdvertisedAddress::of(&self.host, &own.http)
    }

    async fn run(&self) -> Result<(), Failure> {
        self.update(|election| election.restart(self.host.node().0, self.serving_address()));
        let monitor = async {
            self.last_query.subscribe().wait_for(|last| *last > 0).await?;
            tokio::select! {
                biased;
                never = self.follow_topology() => match never {},
                never = self.probe_peers() => match never {},
            }
        };
        tokio::select! {
            biased;
            () = self.host.stopping() => Ok(()),
            failure = monitor => failure,
        }
    }

    /// Keeps the client's cached list of nodes current, even on an idle node.
    async fn follow_topology(&self) -> Infallible {
        loop {
            if let Err(error) = self.host.nodes().await {
                tracing::debug!(%error, "the sentinel keeps its list of nodes");
            }
            sleep(TOPOLOGY_INTERVAL).await;
        }
    }

    /// Probes each peer once a tick, and the master whenever a query waits. A peer has at most one probe in flight.
    async fn probe_peers(&self) -> Infallible {
        let (mut ticks, mut queries) = (interval(TICK_INTERVAL), self.last_query.subscribe());
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut probes, mut in_flight) = (FuturesUnordered::new(), BTreeSet::new());
        let (mut peers, mut last_confirmation) = (Vec::<TopologyNode>::new(), None);
        loop {
            let mut is_tick = false;
            tokio::select! {
                biased;
                _ = ticks.tick() => {
                    is_tick = true;
                    peers.clone_from(&self.host.client().cached_cluster().nodes);
                    peers.retain(|node| node.id != self.host.node());
                    let ids = Vec::from_iter(peers.iter().map(|node| node.id.0));
                    self.update(|election| election.tick(&ids, self.serving_address()));
                }
                Some((node, query, outcome)) = probes.next() => {
                    in_flight.remove(&node);
                    self.update(|election| election.record_probe(node, query, outcome));
                }
                Ok(()) = queries.changed() => {}
            }
            let query = *queries.borrow_and_update();
            let master = self.election.borrow().master().map(|master| master.node);
            for peer in &peers {
                let node = peer.id.0;
                let is_awaited = master == Some(node) && last_confirmation != Some((node, query));
                if (is_tick || is_awaited) && in_flight.insert(node) {
                    if is_awaited {
                        last_confirmation = Some((node, query));
                    }
                    probes.push(self.probe(peer.http.clone()).map(move |outcome| (node, query, outcome)));
                }
            }
        }
    }

    async fn probe(&self, address: String) -> ProbeOutcome {
        let (path, transport) = ("/v1/redis/sentinel", self.host.transport());
        let request = Request {
            address: &address,
            path,
            body: None,
            request_id: rand::random(),
            timeout: PROBE_TIMEOUT,
        };
        match timeout(PROBE_TIMEOUT, transport.send(request)).await {
            Ok(Ok(response)) if response.status == 200 => {
                from_json(&response.body).map_or(ProbeOutcome::Failed, ProbeOutcome::Status)
            }
            Ok(Ok(response)) if response.status == 404 => ProbeOutcome::NoSentinel,
            _ => ProbeOutcome::Failed,
        }
    }
}
