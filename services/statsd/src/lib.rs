//! Receives StatsD over UDP and TCP, aggregates it, and stores the results with the samples of the metrics service.
//!
//! ```text
//!   orders:1|c|#shop:a ──▶ aggregator ── every 10 s ──▶ orders_total{shop="a", metric_type="counter", node="1"}
//!                                                       {"orders.count", …}  {"orders.rate", …}
//! ```
//! Each node aggregates what it receives, in memory, and labels the results with its id. A node that dies loses the current
//! interval.
//!
//! # What is missing
//! Percentiles, sets and gauges are not merged across nodes. DogStatsD's events, service checks and timestamps are counted as
//! dropped.

mod aggregate;
mod aggregator;
mod line;
mod receiver;

use aggregator::{Aggregator, AggregatorConfig, AggregatorUsage};
use receiver::StatsdReceiver;
use service_host::{
    ConnectHint, CustomSetting, Host, Listener, Parts, Right, Service, Settings, Task, with_state,
};
use service_series::intake::{DatagramInbox, line_listener_settings};
use std::num::NonZeroU32;
use std::time::Duration;

const FLUSH_INTERVAL_MS: CustomSetting =
    CustomSetting::new::<NonZeroU32>("flush_interval_ms", "10000", "How often aggregates are stored, in ms.");

const NAME_EXPIRY_MS: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "name_expiry_ms",
    "600000",
    "How long a name is still stored after its last line, in ms. Then its series end and a gauge forgets its value.",
);

const SENDER_NAMES_MAX: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "sender_names_max",
    "10000",
    "Most names of one sender that begin with the same word; it may have twice as many in all. Each combination of tags
     counts. Further names are refused.",
);

const NAMES_MAX: CustomSetting = CustomSetting::new::<NonZeroU32>(
    "names_max",
    "100000",
    "Most names of all senders at this node. Further names are refused.",
);

/// The most timer values and set members in one interval, on a large node. One sender may have an eighth.
const VALUES_MAX: usize = 4_000_000;
const VALUE_BYTES: usize = 16;

/// The most memory of one sender's names and of their flush, on a large node. All senders may have twice as much.
const SENDER_NAME_BYTES_MAX: usize = 128 << 20;

/// Makes the service for the binary's catalog.
pub fn service() -> impl Service {
    StatsdService
}

struct StatsdService;

impl Service for StatsdService {
    fn name(&self) -> &'static str {
        "statsd"
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "Receives and aggregates StatsD metrics, over UDP and TCP."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["metrics"]
    }

    fn settings(&self) -> Settings {
        line_listener_settings("127.0.0.1:8125")
    }

    fn custom_settings(&self) -> Vec<CustomSetting> {
        vec![FLUSH_INTERVAL_MS, NAME_EXPIRY_MS, SENDER_NAMES_MAX, NAMES_MAX]
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener("tcp", "StatsD", |at| at.send_line("example.orders:1|c"))]
    }

    fn parts(&self, host: &Host) -> Parts {
        let number = |setting| host.custom_setting::<NonZeroU32>(&setting).get();
        let values = host.memory().cache_bytes(VALUES_MAX * VALUE_BYTES) / VALUE_BYTES;
        let name_bytes = host.memory().cache_bytes(SENDER_NAME_BYTES_MAX);
        let config = AggregatorConfig {
            name_expiry_ms: number(NAME_EXPIRY_MS).into(),
            program_names_max: number(SENDER_NAMES_MAX) as usize,
            sender_max: AggregatorUsage {
                names: 2 * number(SENDER_NAMES_MAX) as usize,
                name_bytes,
                values: values / 8,
            },
            total_max: AggregatorUsage {
                names: number(NAMES_MAX) as usize,
                name_bytes: 2 * name_bytes,
                values,
            },
        };
        let (aggregator, inbox) =
            (Aggregator::new(config, host.node().0.to_string()), DatagramInbox::new(host));
        let flush_interval = Duration::from_millis(number(FLUSH_INTERVAL_MS).into());
        let receiver = StatsdReceiver::new(host, aggregator, inbox.clone(), flush_interval);
        let flush = Task::on_every_node("flush", with_state(&receiver, StatsdReceiver::run));
        let serve = move |host, connection| receiver.clone().serve_connection(host, connection);
        Parts::new()
            .listener(inbox.listener())
            // Nothing is acknowledged, so a sender would lose samples with its connection.
            .listener(Listener::tcp("tcp", Right::Write, serve).serve_while_cut_off().admit_add_only())
            .task(flush.survive_pauses())
            .task(inbox.kernel_drops_task())
    }
}
