//! The Kafka protocol for the partitioned log: each node is a *broker* for stock Kafka clients.
//!
//! ```text
//!   connection ──▶ request ──▶ dispatch ──┬──▶ produce, fetch, list_offsets, admin ──▶ the log (storage/topics/partitions)
//!    frames, sasl   header, codec         ├──▶ group, transaction ──▶ the space flotilla-kafka
//!                                         └──▶ metadata, find_coordinator ──▶ broker ◀── liveness
//! ```
//!
//! Any broker serves any partition, because the log orders appends in the cluster. Clients are still told one *leader* for each
//! partition, and one *coordinator* for each consumer group and transactional id: the node that leads the shard of its keys.
//! So a broker holds nothing that another would have to take over.
//!
//! # What is missing
//! - Fetch sessions and share groups.
//! - Message formats from before Kafka 0.11, SASL mechanisms other than PLAIN and SCRAM, and client quotas.

mod admin;
mod api_versions;
mod broker;
mod cluster_id;
mod codec;
mod connection;
mod connection_count;
mod context;
mod dispatch;
mod error_code;
mod fetch;
mod find_coordinator;
#[cfg(any(debug_assertions, feature = "fuzzing"))]
pub mod fuzzing;
mod group;
mod idle_partitions;
mod list_offsets;
mod liveness;
mod metadata;
mod oversized_produce;
mod partition_lookup;
mod pending_offsets;
mod produce;
mod request;
mod response_memory;
mod restore;
mod sasl;
mod settings;
mod topic_attachment;
mod topic_id;
mod transaction;

use broker::Broker;
use connection::{RequestBudget, serve_connection};
use service_host::topic_attachment::TopicAttachment;
use service_host::{
    ConnectHint, CustomSetting, Host, Listener, OffsetKeys, Parts, RestorePlan, Right, Service, Settings,
    Task, with_state,
};
use service_partitions::{KAFKA_SPACE as SPACE, Log};
use std::sync::Arc;

/// Creates the service for the binary's catalog.
pub fn service() -> impl Service {
    KafkaService
}

struct KafkaService;

impl Service for KafkaService {
    fn name(&self) -> &'static str {
        "kafka"
    }

    fn has_node_keys(&self) -> bool {
        false
    }

    fn description(&self) -> &'static str {
        "Serves topics to Kafka clients. `message_bytes_max` bounds a request, or a producer's batches in one; `message_timeout_ms` bounds the time \
         until a client has authenticated, where tokens are required."
    }

    fn required_services(&self) -> &'static [&'static str] {
        &["topics"]
    }

    fn settings(&self) -> Settings {
        settings::default_settings()
    }

    fn custom_settings(&self) -> Vec<CustomSetting> {
        let own = [
            settings::ADVERTISE,
            settings::AUTO_CREATE_TOPICS,
            settings::CLUSTER_ID,
            settings::DEFAULT_PARTITIONS,
        ];
        own.into_iter().chain(group::SETTINGS).collect()
    }

    fn restore_plan(&self) -> Option<Box<dyn RestorePlan>> {
        Some(Box::new(restore::KafkaRestorePlan))
    }

    fn connect_hints(&self) -> Vec<ConnectHint> {
        vec![ConnectHint::for_listener(settings::LISTENER, "Kafka", |at| {
            let protocol = match (at.uses_tls, at.needs_token) {
                (false, false) => "",
                (true, false) => " -X security.protocol=SSL",
                (false, true) => " -X security.protocol=SASL_PLAINTEXT",
                (true, true) => " -X security.protocol=SASL_SSL",
            };
            let sasl = r#"-X sasl.mechanism=PLAIN -X sasl.username=token -X sasl.password="$FLOTILLA_TOKEN""#;
            let options = at.options(r#"-X ssl.ca.location="$FLOTILLA_CA_FILE""#, sasl);
            format!("kcat -b {}{protocol}{options} -L", at.address())
        })]
    }

    fn topic_attachment(&self) -> Option<Box<dyn TopicAttachment>> {
        Some(Box::new(topic_attachment::KafkaAttachment))
    }

    fn offset_keys(&self) -> &'static [OffsetKeys] {
        transaction::OFFSET_KEYS
    }

    fn parts(&self, host: &Host) -> Parts {
        let broker = Arc::new(Broker::new(host));
        let monitor = Task::on_every_node("brokers", with_state(&broker, liveness::monitor_brokers));
        let expiry =
            with_state(&broker, |broker, _| async move { match group::expire_forever(&broker).await {} });
        let sweep =
            with_state(
                &broker,
                |broker, _| async move { match transaction::sweep_forever(&broker).await {} },
            );
        let budget = RequestBudget::new(host.memory());
        let listeners = settings::listener_names(host).map(|name| {
            let (broker, budget) = (broker.clone(), budget.clone());
            let serve =
                move |_, connection| serve_connection(broker.clone(), budget.clone(), name, connection);
            Listener::tcp(name, Right::Read, serve).asking_itself().admit_add_only()
        });
        listeners
            .fold(Parts::new(), Parts::listener)
            .routes(liveness::routes())
            .task(monitor.survive_pauses())
            .task(Log::maintenance_task())
            .task(Task::on_every_node("offsets", expiry))
            .task(Task::on_every_node("transactions", sweep))
    }
}
