//! The service on every node: routes, the console's page, a command, and in `flotilla dev` a worker.

use crate::environment::Environment;
use crate::hand::{Hand, HandFactory, LOOPBACK};
use crate::program::Program;
use crate::worker::{Worker, WorkerConfig};
use crate::{SPACE, command, page, routes};
use service_cli::CliCommand;
use service_host::{Failure, Host, Page, Parts, Service, Task};
use std::sync::Arc;

/// The number of slots of a node's worker in `flotilla dev`.
const SLOTS: usize = 2;

/// Creates the service for the binary's catalog.
pub fn service() -> impl Service {
    Work::new(|| vec![Arc::new(Program)])
}

/// The work service.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    hands: fn() -> Vec<Arc<dyn Hand>>,
    services: fn() -> Vec<Box<dyn Service>>,
}

impl Work {
    /// Its workers have these executors, and those that linked services add through a [`HandFactory`].
    pub fn new(hands: fn() -> Vec<Arc<dyn Hand>>) -> Self {
        Self { hands, services: Vec::new }
    }

    fn hands(self, listen: &str) -> Vec<Arc<dyn Hand>> {
        let extensions = (self.services)().into_iter().filter_map(|service| service.extension());
        let factories = extensions.filter_map(|extension| extension.downcast::<HandFactory>().ok());
        (self.hands)().into_iter().chain(factories.flat_map(|factory| factory(listen))).collect()
    }
}

impl Service for Work {
    fn name(&self) -> &'static str {
        SPACE
    }

    fn description(&self) -> &'static str {
        "Serves the task queue of workers. The node runs no tasks itself."
    }

    fn reaches_all_keys(&self) -> bool {
        true
    }

    fn commands(&self) -> Vec<CliCommand> {
        let this = *self;
        command::all(move |listen| this.hands(listen))
    }

    fn link(&mut self, services: fn() -> Vec<Box<dyn Service>>) {
        self.services = services;
    }

    fn parts(&self, host: &Host) -> Parts {
        let parts = Parts::new().routes(routes::routes()).page(Page::new("Work", page::page));
        // Users' programs run only on machines that were started for that purpose.
        if host.playground().is_none() {
            return parts;
        }
        let this = *self;
        // A restart would kill the worker's programs. Its leases decide whether it keeps its tasks after a pause.
        parts.task(
            Task::on_every_node("worker", move |host| work(host, this.hands(LOOPBACK))).surviving_pauses(),
        )
    }
}

async fn work(host: Host, hands: Vec<Arc<dyn Hand>>) -> Result<(), Failure> {
    let folder = tempfile::Builder::new().prefix("flotilla-work-").tempdir()?;
    let config =
        WorkerConfig { name: host.node().to_string(), slots: SLOTS, folder: folder.path().to_owned() };
    let mut environment = Environment::default();
    if let Some(playground) = host.playground() {
        let nodes: Vec<String> = playground.nodes().into_iter().map(|node| node.http).collect();
        environment.set("FLOTILLA_NODES", nodes.join(","));
    }
    Worker::new(host.client(), config, hands).environment(environment).run(host.stopping()).await
}
