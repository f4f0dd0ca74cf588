//! Logs the requests that close their connection. The protocol has no response for them, so only the log can say why.

use crate::request::RequestError;
use parking_lot::Mutex;
use service_host::Host;
use std::collections::HashMap;
use std::mem::{Discriminant, discriminant};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::Instant;

/// How often a node warns of each kind of error. Clients repeat their request many times a second.
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Default)]
struct LastWarnings(Mutex<HashMap<Discriminant<RequestError>, Instant>>);

pub(super) fn log_refusal(host: &Host, peer: SocketAddr, error: &RequestError) {
    let warnings = host.shared::<LastWarnings>();
    let mut warned = warnings.0.lock();
    if warned.get(&discriminant(error)).is_none_or(|at| at.elapsed() >= WARNING_INTERVAL) {
        warned.insert(discriminant(error), Instant::now());
        tracing::warn!(node = %host.node(), %peer, "closing a Kafka connection: {error}");
    }
}
