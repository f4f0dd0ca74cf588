//! The service on every node: routes, the console's page, a command, and in `flotilla dev` a worker.

use crate::environment::Environment;
use crate::hand::Hand;
use crate::worker::{Worker, WorkerConfig};
use crate::{SPACE, command, page, routes};
use service_host::{Command, Failure, Host, Page, Parts, Service, Task};
use std::sync::Arc;

/// How many tasks the worker of a node in `flotilla dev` does at a time.
const SLOTS: usize = 2;

/// The service, which `flotilla/src/services.rs` lists.
#[derive(Clone, Copy, Debug)]
pub struct Work {
    hands: fn() -> Vec<Arc<dyn Hand>>,
}

impl Work {
    /// A node to play with does tasks with these hands.
    pub fn new(hands: fn() -> Vec<Arc<dyn Hand>>) -> Self {
        Self { hands }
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

    fn command(&self) -> Option<Command> {
        let command = Command::new(command::ABOUT, command::execute);
        Some(command.option(
            "send",
            "FILE",
            "A file that lies in the program's folder; may be given several times",
        ))
    }

    fn parts(&self, host: &Host) -> Parts {
        let parts = Parts::new().routes(routes::routes()).page(Page::new("Work", page::page));
        // People's programs run only on machines that were started for it.
        if host.playground().is_none() {
            return parts;
        }
        let hands = self.hands;
        // A restart would kill the worker's programs. Its leases decide whether it keeps its tasks after a pause.
        parts.task(Task::on_every_node("worker", move |host| work(host, hands())).surviving_pauses())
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
