//! Receives Graphite's plaintext protocol over TCP and UDP, and stores the samples with those of the metrics service.
//!
//! ```text
//!   web1.load;dc=a 0.25 1700000000  ──▶  {"web1.load", dc="a"} 0.25
//! ```
//! The protocol has no acknowledgement. A node retries what it has read until it is stored, and loses it if the node dies first.
//! While the cluster cannot keep up, TCP senders wait, and datagrams are dropped and counted.
//!
//! # What is missing
//! The pickle protocol, which is recognised and refused, and Graphite's render API.

mod collected_batch;
mod line;
mod receiver;

use service_host::{ConnectHint, Host, Listener, Parts, Right, Service, Settings, Task, with_state};
use service_series::intake::{DatagramInbox, SampleQueue, line_listener_settings};

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    GraphiteService
}

struct GraphiteService;

impl Service for GraphiteService {
    fn name(&self) -> &'static str {
        "graphite"
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "Receives metrics in Graphite's plaintext protocol, over TCP and UDP."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["metrics"]
    }

    fn settings(&self) -> Settings {
        line_listener_settings("127.0.0.1:2003")
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener("tcp", "Graphite", |at| at.send_line("example.load 0.25"))]
    }

    fn parts(&self, host: &Host) -> Parts {
        let (queue, inbox) = (SampleQueue::new(host), DatagramInbox::new(host));
        let store_datagrams = with_state(&(queue.clone(), inbox.clone()), |(queue, inbox), _| {
            receiver::store_datagrams(queue, inbox)
        });
        let room = collected_batch::BatchByteBudget::new(host);
        let serve =
            move |host, connection| receiver::serve_connection(host, queue.clone(), room.clone(), connection);
        Parts::new()
            // Nothing is acknowledged, so a sender would lose samples with its connection.
            .listener(Listener::tcp("tcp", Right::Write, serve).serve_while_cut_off().admit_add_only())
            .listener(inbox.listener())
            .task(Task::on_every_node("datagrams", store_datagrams).survive_pauses())
            .task(inbox.kernel_drops_task())
    }
}
