//! The service on every node: routes, the console's page, and the coordinator on one node at a time.

use crate::{SPACE, coordinator, page, routes};
use service_host::{Host, Page, Parts, Service, Task};

/// The service, which `flotilla/src/services.rs` lists.
#[derive(Clone, Copy, Debug)]
pub struct MapReduce;

impl Service for MapReduce {
    fn name(&self) -> &'static str {
        SPACE
    }

    fn description(&self) -> &'static str {
        "Coordinates MapReduce jobs, which workers run."
    }

    fn requires(&self) -> &'static [&'static str] {
        &[service_work::SPACE]
    }

    fn reaches_all_keys(&self) -> bool {
        true
    }

    fn parts(&self, _host: &Host) -> Parts {
        Parts::new()
            .routes(routes::routes())
            .task(Task::on_every_node("coordinator", coordinator::coordinate))
            .page(Page::new("MapReduce", page::page))
    }
}
