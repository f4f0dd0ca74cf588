//! The console: what the cluster is doing, for people who would rather look than read. Every node serves it at `/`.
//!
//! # The problem
//! A cluster of many groups is always half in motion: leaders change, shards move, nodes come and go. Its parts tell all
//! that as JSON and metrics, each from its own point of view. The console puts it together into pages that need no
//! explanation, shows them while it happens, and goes on at another node when the one that showed them is gone.
//!
//! # How a page comes about
//! ```text
//!   nodes ──/v1/status, /v1/cluster/map, /metrics──▶ lookout ──▶ scene ──▶ pages ──▶ frame ──▶ browser
//!                                                       ▲           │                             │
//!                                         only while somebody      └──▶ live ──events──▶ script ─┘
//!                                         watches, once for all                puts fresh views in place
//! ```
//! The **lookout** asks all nodes and makes a **scene** of it: the **fleet** of nodes and groups, the **history** of
//! requests, the **moments** that are worth a line. **Pages** turn a scene into markup, **live** sends that markup again
//! when it has changed. The script has no templates: it puts in place what it is sent, so a page looks the same with and
//! without it. The **logbook** does for log lines what the lookout does for all else, and the **writer** draws the line of
//! `flotilla dev` whose gaps are elections.
//!
//! # What it rests on
//! - `maud` makes text in markup stay text. What comes from keys, values, logs and settings goes through it.
//! - The node refuses requests of other sites' pages before they come here.
//! - A page may ask other nodes whether they answer, and nothing else; it goes to one by an ordinary link.
//!
//! # What is missing
//! - Who may see what: everybody who reaches a node sees all of it.
//! - A node at an IPv6 address is shown, but a page does not go on with it by itself: browsers' policies cannot name it.

mod assets;
mod chart;
mod desk;
mod fields;
mod figures;
mod fleet;
mod frame;
mod health;
mod history;
mod live;
mod logbook;
mod lookout;
mod moments;
mod notation;
mod pages;
mod sign_in;
mod site;
mod watched;
mod writer;

use crate::desk::Desk;
use crate::writer::Line;
use service_host::{Host, NodeState, Parts, PlaygroundNode, Service, Task};
use std::sync::{Arc, LazyLock};

/// See the [crate's chapter](crate). Nodes of one process share one, as clones.
#[derive(Clone, Debug, Default)]
pub struct Console {
    line: Arc<Line>,
}

/// The console for the binary's catalog. The nodes of one process share it, so that they show the same.
pub fn service() -> impl Service {
    static CONSOLE: LazyLock<Console> = LazyLock::new(Console::default);
    CONSOLE.clone()
}

impl Service for Console {
    fn name(&self) -> &'static str {
        "console"
    }

    fn description(&self) -> &'static str {
        "Serves the web console at /."
    }

    fn reaches_all_keys(&self) -> bool {
        true
    }

    fn parts(&self, host: &Host) -> Parts {
        let desk = Desk::new(host, self.line.clone());
        let parts = Parts::new().routes(site::routes(&desk)).site(site::pages(&desk));
        let Some(playground) = host.playground() else { return parts };
        let line = self.line.clone();
        parts.task(Task::on_every_node("writer", move |host| {
            let (line, playground) = (line.clone(), playground.clone());
            async move {
                let is_own =
                    |node: &PlaygroundNode| node.id == host.node() && node.state == NodeState::Running;
                line.draw(&host.space(), || playground.nodes().iter().any(is_own)).await;
                Ok(())
            }
        }))
    }
}
