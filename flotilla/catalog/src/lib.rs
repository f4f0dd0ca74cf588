//! The services that the binary and the simulator run.
//!
//! To add one, create its folder in `services/`, with a crate that exports `pub fn service() -> impl Service`, depend on it here,
//! and add it to [`all_services`].

// A dependency that the list lacks would be built and never run.
#![warn(unused_crate_dependencies)]

use service_host::Service;

/// Every service, in start order. A new one goes last, so that the others keep their ports in `flotilla dev`.
pub fn all_services() -> Vec<Box<dyn Service>> {
    let mut services: Vec<Box<dyn Service>> = vec![
        Box::new(service_console::service()),
        Box::new(service_sample::service()),
        Box::new(service_registry::service()),
        Box::new(service_dns::service()),
        Box::new(service_consul::service()),
        Box::new(service_balancer::service()),
        Box::new(service_web::service()),
        Box::new(service_members::service()),
        Box::new(service_bus::service()),
        Box::new(service_redis::service()),
        Box::new(service_pubsub::service()),
        Box::new(service_chat::service()),
        Box::new(service_work::service()),
        Box::new(service_mapreduce::service()),
        Box::new(service_scheduler::service()),
        Box::new(service_stream::service()),
        Box::new(service_files::service()),
        Box::new(service_s3::service()),
        Box::new(service_tftp::service()),
        Box::new(service_topics::service()),
        Box::new(service_kafka::service()),
        Box::new(service_logs::service()),
        Box::new(service_syslog::service()),
        Box::new(service_metrics::service()),
        Box::new(service_graphite::service()),
        Box::new(service_statsd::service()),
        Box::new(service_lab::service()),
        Box::new(service_learn::service()),
    ];
    services.iter_mut().for_each(|service| service.receive_service_list(all_services));
    services
}
