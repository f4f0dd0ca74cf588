//! A node with all services on a simulated machine, assembled as `flotilla server` does it.

use super::catalog;
use super::machine::Machine;
use super::sockets::{DatagramNetwork, SimulatedSockets};
use crate::node::{dependencies, host};
use in_process::InProcessTransport;
use kvserver::{Node, NodeConfig, ServiceHttpHooks};
use proto::{FormatLevel, PROGRAM_HEADER};
use raftstore::{Network, SimulatedDisk, WallClockSource};
use service_host::{Failure, Guard, HostEnvironment, LogTail, NodeAccessConfig, NodeContext, Services};
use simulated_http::Http;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use traces::Tracer;

/// How long a new cluster may take to elect its leaders.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// What a node runs on.
#[derive(Clone)]
pub(super) struct Hardware {
    pub(super) machine: Machine,
    pub(super) disk: SimulatedDisk,
    pub(super) network: Arc<dyn Network>,
    pub(super) datagrams: DatagramNetwork,
}

/// Starts a node, and its services once it is ready. Called on the node's machine.
pub(super) async fn start(config: NodeConfig, hardware: Hardware) -> Result<(Node, Services), Failure> {
    let (hooks, services) = mount(&config, &hardware)?;
    let parts = dependencies(hardware.disk, hardware.network.clone(), hardware.network, hardware.machine);
    let node = Node::start_with_services(config, parts, hooks).await?;
    let services = services.await?;
    node.ready(READY_TIMEOUT).await?;
    node.reaches(FormatLevel::SPACES).await;
    services.start().await;
    Ok((node, services))
}

/// What assembles the services when the node starts, and the receiver of them.
fn mount(
    config: &NodeConfig,
    hardware: &Hardware,
) -> Result<(ServiceHttpHooks, oneshot::Receiver<Services>), Failure> {
    let (node, http_config) = (config.node, config.http.clone());
    let client_config =
        client::Config { seeds: vec![config.http_listen.clone()], ..client::Config::default() };
    // Only `Host::http` returns it, and it cannot connect in a sealed process.
    let http = client::Http::new(&client_config)?;
    let transport = Arc::new(Http::new(hardware.network.clone()).with_header(PROGRAM_HEADER, "node"));
    let sockets =
        SimulatedSockets { streams: hardware.network.clone(), datagrams: hardware.datagrams.clone() };
    let clock = hardware.machine.clone();
    let environment = HostEnvironment::default()
        .with_wall_clock(Arc::new(move || clock.now_ms()))
        .with_sockets(Arc::new(sockets))
        .with_transport(transport.clone());
    let (sender, receiver) = oneshot::channel();
    let mount = move |frontend: Arc<dyn kvserver::NodeApi>| {
        let (local, remote) = ((frontend.clone(), Tracer::default()), (transport as _, client_config));
        let [client, founder] =
            InProcessTransport::create_clients(node, local, remote, http_config.connections_max);
        let context = NodeContext {
            node,
            client,
            founder,
            log: Arc::new(LogTail::new(1)),
            playground: None,
            http,
            access: NodeAccessConfig::default(),
            tls: Arc::default(),
        };
        let enabled = catalog::all_services().into_iter().map(|service| {
            let settings = catalog::settings(&*service, &host(node.0));
            (service, settings)
        });
        let environment = environment.with_cut_off_signal(frontend.cut_off_signal());
        let environment = environment.with_guard(guard(kvserver::OriginChecker::new(&http_config, frontend)));
        let (services, routes) = Services::assemble_with(environment, context, enabled);
        // The receiver is gone only if the start was given up.
        drop(sender.send(services));
        routes
    };
    Ok((ServiceHttpHooks::new(mount).with_cut_off_detection(), receiver))
}

fn guard(guard: kvserver::OriginChecker) -> Arc<Guard> {
    let guard = Arc::new(guard);
    Arc::new(move |head| {
        let guard = guard.clone();
        Box::pin(async move { guard.admit(head).await })
    })
}
