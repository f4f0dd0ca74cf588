//! What the operator's steps are made of: commands, restarts and waits, each with its own random mishaps.

use super::hosts::{ClusterOrigin, POLL_INTERVAL, SeedSetting, SimulatedHosts, pick};
use crate::fleet::{client_host, operator_host};
use crate::plan::Stream;
use crate::report::{Check, Tally, Violation};
use crate::trace::Trace;
use client::{Client, Config};
use hyper::Method;
use proto::ClusterMap;
use raftstore::SimulatedDisk;
use rand::RngExt;
use rand::rngs::StdRng;
use simulated_cluster::http_address;
use simulated_http::{Http, Message};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The least that a cluster accepts. Simulated time costs CPU.
pub(super) const DEAD_AFTER_MS: u64 = 5_000;

pub(super) const SETTLING_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a condition must hold: a node that has just started or missed a command still has an old map.
const STABLE_TIME: Duration = Duration::from_secs(1);

const COMMAND_TIMEOUT: Duration = Duration::from_secs(15);
const COMMAND_ATTEMPTS_MAX: usize = 5;

/// The operator, and all that it remembers between steps.
pub(super) struct OperatorSession {
    pub(super) hosts: SimulatedHosts,
    pub(super) rng: StdRng,
    pub(super) tally: Tally,
    /// Older copies of disks, by host.
    pub(super) disk_snapshots: BTreeMap<u64, SimulatedDisk>,
    /// The only host whose disks get damaged.
    pub(super) failing_host: Option<u64>,
    cluster_id: Option<String>,
    http: Http,
}

impl OperatorSession {
    pub(super) fn new(seed: u64, trace: &Trace) -> Self {
        let origin = ClusterOrigin::random(&mut Stream::Plan.rng(seed, 0));
        let mut hosts = SimulatedHosts::new(origin, trace);
        hosts.note(&format!("seed {seed}: {origin:?}"));
        Self {
            http: Http::new(hosts.cluster.network.host(&operator_host())),
            hosts,
            rng: Stream::Operator.rng(seed, 0),
            tally: Tally::default(),
            disk_snapshots: BTreeMap::new(),
            failing_host: None,
            cluster_id: None,
        }
    }

    pub(super) async fn found_cluster(&mut self) -> Result<(), Violation> {
        let ClusterOrigin { founders, nodes, .. } = self.hosts.origin;
        for (count, seeds) in [(founders, SeedSetting::Members), (nodes - founders, SeedSetting::Join)] {
            for _ in 0..count {
                let id = self.hosts.add(seeds);
                self.hosts.start(id);
            }
            if seeds == SeedSetting::Members {
                self.hosts.run_for(POLL_INTERVAL).await;
                self.command(Method::POST, "founding?confirm=true", "").await;
            }
            self.settle().await?;
        }
        self.cluster_id = cluster_of_ready_node(&self.hosts, 1);
        self.command(Method::PUT, "nodes", &format!(r#"{{"dead_after_ms":{DEAD_AFTER_MS}}}"#)).await;
        Ok(())
    }

    /// A new client of all nodes.
    pub(super) async fn connect(&mut self) -> Result<Client, Violation> {
        let seeds = self.hosts.ids().into_iter().map(http_address).collect();
        let config = Config { seeds, seed: Some(self.rng.random()), ..Config::default() };
        let transport = Arc::new(Http::new(self.hosts.cluster.network.host(&client_host(1))));
        let client = Client::builder().config(config).transport(transport).connect().await;
        client.map_err(|error| Violation::new(Check::Rest, format!("no client can connect: {error}")))
    }

    pub(super) fn any_host(&mut self) -> u64 {
        pick(&mut self.rng, &self.hosts.ids())
    }

    /// `count` different hosts, in a random order.
    pub(super) fn some_hosts(&mut self, count: usize) -> Vec<u64> {
        let mut ids = self.hosts.ids();
        (0..count).map(|_| ids.swap_remove(self.rng.random_range(0..ids.len()))).collect()
    }

    /// The latest map that any node has.
    pub(super) fn map(&self) -> Result<Arc<ClusterMap>, Violation> {
        let maps = self.hosts.ids().into_iter().filter_map(|id| self.hosts.map(id));
        maps.max_by_key(|map| map.shard_map.epoch)
            .ok_or_else(|| Violation::new(Check::Rest, "no node has a map"))
    }

    pub(super) async fn pause(&mut self, range_ms: Range<u64>) {
        self.hosts.run_for(Duration::from_millis(self.rng.random_range(range_ms))).await;
    }

    /// Stops a node, or kills it.
    pub(super) async fn take_down(&mut self, id: u64) {
        if self.rng.random_bool(0.5) {
            self.hosts.note(&format!("stop n{id}"));
            self.hosts.stop(id).await;
        } else {
            self.hosts.note(&format!("kill n{id}"));
            self.hosts.kill(id).await;
        }
    }

    /// Restarts a node on `disk`, which is `described` for the journal, and returns the disk that it had.
    pub(super) async fn swap_disk(&mut self, id: u64, disk: SimulatedDisk, described: &str) -> SimulatedDisk {
        self.take_down(id).await;
        let before = self.hosts.cluster.disk(id);
        self.hosts.cluster.set_disk(id, disk);
        self.start(id, described);
        before
    }

    pub(super) fn start(&mut self, id: u64, disk: &str) {
        let seeds = self.hosts.host(id).seeds;
        self.hosts.note(&format!("start n{id} on {disk} (seeds: {seeds:?})"));
        self.hosts.start(id);
    }

    /// Sometimes restarts a node while a procedure is in progress.
    pub(super) async fn maybe_interrupt(&mut self, id: u64) {
        if self.rng.random_bool(0.25) {
            let latest_ms = pick(&mut self.rng, &[100, 2_000, DEAD_AFTER_MS + 3_000]);
            self.pause(0..latest_ms).await;
            self.take_down(id).await;
            self.start(id, "the same disk");
        }
    }

    /// Sends a request below `/v1/cluster/`, which may be refused. Sometimes a first one is killed, or completes, before it.
    pub(super) async fn command(&mut self, method: Method, path: &str, body: &str) {
        if self.rng.random_bool(0.3) {
            let killed_after = Duration::from_millis(self.rng.random_range(0..30));
            self.send(&method, path, body, killed_after).await;
        }
        for _ in 0..COMMAND_ATTEMPTS_MAX {
            if self.send(&method, path, body, COMMAND_TIMEOUT).await.is_some_and(|status| status < 500) {
                return;
            }
            self.pause(500..1_500).await;
        }
    }

    /// Waits as `flotilla ready` does.
    pub(super) async fn wait_until_ready(&mut self, id: u64, limit: Duration) -> Result<(), Violation> {
        self.wait_for(limit, &|hosts| hosts.ready_node(id).map(|_| ())).await
    }

    /// Waits until the cluster has nothing left to do. No node may be ready with another cluster, which would lack all items.
    pub(super) async fn settle(&mut self) -> Result<(), Violation> {
        let own = self.cluster_id.clone();
        let find_foreign = |hosts: &SimulatedHosts| {
            let own = own.as_ref()?;
            hosts
                .ids()
                .into_iter()
                .find(|id| cluster_of_ready_node(hosts, *id).is_some_and(|its| its != *own))
        };
        let has_ended = |hosts: &SimulatedHosts| match find_foreign(hosts) {
            Some(_) => Ok(()),
            None => hosts.check_settled(),
        };
        self.wait_for(SETTLING_TIMEOUT, &has_ended).await?;
        match find_foreign(&self.hosts) {
            Some(id) => {
                Err(Violation::new(Check::Durability, format!("n{id} is ready, and serves another cluster")))
            }
            None => Ok(()),
        }
    }

    /// Checks that no node is ready: after the loss of all volumes, it would lack every item.
    pub(super) fn check_none_is_ready(&self) -> Result<(), Violation> {
        match self.hosts.ids().into_iter().find(|id| self.hosts.ready_node(*id).is_ok()) {
            Some(id) => Err(Violation::new(Check::Durability, format!("n{id} is ready on an empty disk"))),
            None => Ok(()),
        }
    }

    async fn wait_for(
        &mut self,
        limit: Duration,
        check: &dyn Fn(&SimulatedHosts) -> Result<(), String>,
    ) -> Result<(), Violation> {
        let (until, mut last_failure) = (Instant::now() + limit, Instant::now());
        while last_failure.elapsed() < STABLE_TIME {
            self.hosts.run_for(POLL_INTERVAL).await;
            match check(&self.hosts) {
                Ok(()) => {}
                Err(why) if Instant::now() >= until => return Err(Violation::new(Check::Rest, why)),
                Err(_) => last_failure = Instant::now(),
            }
        }
        Ok(())
    }

    /// Returns the status, if any node's reply arrives within `limit`.
    async fn send(&mut self, method: &Method, path: &str, body: &str, limit: Duration) -> Option<u16> {
        let via = self.any_host();
        let message = Message {
            address: http_address(via),
            method: method.clone(),
            path: format!("/v1/cluster/{path}"),
            headers: vec![("content-type", "application/json".to_owned())],
            body: body.to_owned().into(),
        };
        let reply = timeout(limit, self.http.exchange(&message)).await.ok().and_then(Result::ok);
        let status = reply.map(|reply| reply.status.as_u16());
        let outcome = status.map_or_else(|| "no reply".to_owned(), |status| status.to_string());
        self.hosts.note(&format!("{method} {} {body} at n{via}: {outcome}", message.path));
        status
    }
}

fn cluster_of_ready_node(hosts: &SimulatedHosts, id: u64) -> Option<String> {
    hosts.ready_node(id).ok()?.api().cluster_identity().cluster_id
}
