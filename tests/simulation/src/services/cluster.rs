//! The simulated nodes as the model sees them: ports to connect to, and faults to inject.

use super::catalog;
use super::machine::{Machine, PauseKind, START_MS};
use super::network::HostNetwork;
use super::node::{self, Hardware};
use super::site;
use super::worker::{self, Executions};
use crate::fleet::client_host;
use crate::lock;
use crate::plan::{SHARDS, Stream};
use crate::report::{Check, Tally, Violations};
use crate::trace::Trace;
use client::{Client, Config};
use futures_util::future::BoxFuture;
use kvserver::NodeConfig;
use proto::NodeId;
use raftstore::{LinkConfig, Network, SimulatedNetwork};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use serde_json::Value;
use service_host::{Failure, PartStatus, Services};
use service_model::{Fault, Port, Workload};
use simulated_cluster::{ClusterConfig, empty_disk, host, http_address};
use simulated_http::Http;
use simulated_services::{DatagramNetwork, socket_address};
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

/// The most data groups. With several, the services' keys have leaders on different nodes.
const GROUPS_MAX: u32 = 3;

/// What a run reports; clones share it.
#[derive(Clone)]
pub(super) struct Records {
    pub(super) trace: Trace,
    pub(super) violations: Violations,
    pub(super) faults: Tally,
}

/// See the module. The model numbers nodes from 0, the cluster from 1.
pub(super) struct ServiceCluster {
    nodes: Vec<SimulatedNode>,
    /// The network as the model's clients have it.
    network: Arc<dyn Network>,
    datagrams: DatagramNetwork,
    executions: Executions,
    pause_kinds: Vec<PauseKind>,
    rng: Mutex<StdRng>,
    records: Records,
}

struct SimulatedNode {
    machine: Machine,
    services: Services,
    /// A client of the model that asks this node first.
    client: Client,
}

impl ServiceCluster {
    /// Starts a node and a worker on each machine, and waits until all services run. Called in the world.
    pub(super) async fn start(
        seed: u64,
        machines: Vec<Machine>,
        pause_kinds: Vec<PauseKind>,
        records: Records,
    ) -> Result<Self, Failure> {
        let mut rng = Stream::Faults.rng(seed, 0);
        let (links, datagrams) = (SimulatedNetwork::new(), DatagramNetwork::default());
        let delay_max = Duration::from_micros(rng.random_range(100..=5_000));
        links.set_default_link(LinkConfig { delay_min: delay_max / 4, delay_max, ..LinkConfig::default() });
        let (node_count, groups) = (machines.len() as u64, rng.random_range(1..=GROUPS_MAX));
        records.trace.note(format_args!("{groups} groups, links delay up to {delay_max:?}"));
        let config =
            ClusterConfig { founders: node_count, groups, shards: SHARDS, ..ClusterConfig::default() };
        let mut starting = Vec::new();
        for (id, machine) in (1..).zip(machines) {
            let disk = empty_disk(Duration::from_micros(rng.random_range(0..=3_000)));
            let network = HostNetwork::attach(&links, &host(id), &records.trace);
            let hardware = Hardware { machine, disk, network, datagrams: datagrams.clone() };
            let services = spawn_node(config.node_config(id), hardware.clone(), &records.violations);
            starting.push((id, hardware, services));
        }
        let network = HostNetwork::attach(&links, &client_host(1), &records.trace);
        let (mut nodes, executions) = (Vec::new(), Executions::default());
        for (id, hardware, services) in starting {
            let services = services.await?.map_err(|error| format!("n{id} does not start: {error}"))?;
            spawn_worker(id, node_count, &hardware, executions.clone(), &records.violations);
            let client = connect(id, node_count, network.clone()).await?;
            nodes.push(SimulatedNode { machine: hardware.machine, services, client });
        }
        Ok(Self { nodes, network, datagrams, executions, pause_kinds, rng: Mutex::new(rng), records })
    }

    /// The listeners and tasks that wait for a restart after a failure. Gossip always does: it needs a real socket.
    pub(super) fn failed_parts(&self) -> Vec<(NodeId, PartStatus)> {
        let parts = (1..)
            .zip(&self.nodes)
            .flat_map(|(id, node)| node.services.parts().into_iter().map(move |part| (NodeId(id), part)));
        parts.filter(|(_, part)| part.state == "failed" && part.name != "gossip").collect()
    }

    fn record(&self, node: usize, fault: &str) {
        self.records.faults.count(fault);
        self.records.trace.note(format_args!("n{} fault: {fault}", node + 1));
    }
}

impl service_model::Cluster for ServiceCluster {
    fn connect(&self, node: usize, port: Port) -> BoxFuture<'_, io::Result<Box<dyn service_model::Stream>>> {
        Box::pin(async move {
            let stream = self.network.connect(&address(node, port)?).await?;
            Ok(Box::new(stream) as Box<dyn service_model::Stream>)
        })
    }

    fn send_datagram<'a>(
        &'a self,
        node: usize,
        port: Port,
        bytes: &'a [u8],
    ) -> BoxFuture<'a, io::Result<()>> {
        Box::pin(async move {
            let (from, to) = (format!("{}:0", client_host(1)), address(node, port)?);
            self.records.trace.note(format_args!("datagram to {to} {:08x}", crc32fast::hash(bytes)));
            self.datagrams.send(bytes, socket_address(&from)?, socket_address(&to)?);
            Ok(())
        })
    }

    fn client(&self, node: usize) -> Client {
        self.nodes[node].client.clone()
    }

    fn true_wall_ms(&self) -> u64 {
        START_MS + self.records.trace.now_ns() / 1_000_000
    }

    fn inject(&self, fault: Fault) -> io::Result<()> {
        match fault {
            Fault::SetClock { node, offset_ms } => {
                self.record(node, "clock step");
                self.nodes[node].machine.set_clock(offset_ms);
            }
            Fault::Pause { node } => {
                let kind =
                    *self.pause_kinds.choose(&mut *lock(&self.rng)).ok_or(io::ErrorKind::Unsupported)?;
                self.record(node, kind.name());
                self.nodes[node].machine.pause(kind);
            }
            Fault::Resume { node } => {
                self.records.trace.note(format_args!("n{} resumes", node + 1));
                self.nodes[node].machine.resume();
            }
        }
        Ok(())
    }

    fn supports(&self, workload: Workload) -> bool {
        match workload {
            // MapReduce needs real files and threads, and the balancer real sockets.
            Workload::MapReduce | Workload::Balancer => false,
            // A freeze leaves a wall clock behind without the model's knowledge. The model would then expect punctual
            // runs although no majority of clocks is right.
            Workload::Schedules => !self.pause_kinds.contains(&PauseKind::Freeze),
            _ => true,
        }
    }

    fn published_page(&self) -> Option<String> {
        Some(site::PAGE.to_owned())
    }

    fn work_order(&self, task: &str) -> Option<Value> {
        Some(worker::order(task))
    }

    fn executions(&self) -> io::Result<Vec<String>> {
        Ok(self.executions.list())
    }
}

fn address(node: usize, port: Port) -> io::Result<String> {
    let id = node as u64 + 1;
    match port.service() {
        None => Ok(http_address(id)),
        Some(service) => catalog::door_address(service, &host(id)).ok_or_else(|| {
            io::Error::new(io::ErrorKind::NotFound, format!("service has no door: {service}"))
        }),
    }
}

/// Runs a node on its machine; the receiver gets its services once they run. No fault here is a reason for it to stop.
fn spawn_node(
    config: NodeConfig,
    hardware: Hardware,
    violations: &Violations,
) -> oneshot::Receiver<Result<Services, Failure>> {
    let (violations, (sender, receiver)) = (violations.clone(), oneshot::channel());
    hardware.machine.clone().spawn(async move {
        // The receiver is gone only if another node did not start.
        let (node, services) = match node::start(config, hardware).await {
            Ok(started) => started,
            Err(error) => return drop(sender.send(Err(error))),
        };
        drop(sender.send(Ok(services)));
        let reason = node.failed().await;
        violations.add(Check::Stop, format!("{} stops by itself: {reason}", node.node()));
    });
    receiver
}

/// Runs a worker on the machine of node `id`, so that it shares that node's pauses.
fn spawn_worker(
    id: u64,
    node_count: u64,
    hardware: &Hardware,
    executions: Executions,
    violations: &Violations,
) {
    let (network, violations) = (hardware.network.clone(), violations.clone());
    hardware.machine.spawn(async move {
        let work = async {
            worker::run(&connect(id, node_count, network).await?, format!("w{id}"), executions).await
        };
        if let Err(error) = work.await {
            violations.add(Check::Stop, format!("the worker beside n{id} stops: {error}"));
        }
    });
}

/// A client in the current runtime that asks node `first` before the others.
async fn connect(first: u64, node_count: u64, network: Arc<dyn Network>) -> Result<Client, client::Error> {
    let seeds = (first..=node_count).chain(1..first).map(http_address).collect();
    let config = Config { seeds, ..Config::default() };
    Client::builder().config(config).transport(Arc::new(Http::new(network))).connect().await
}
