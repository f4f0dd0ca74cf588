//! The services that the binary and the simulator run.
//!
//! To add one, create its folder in `services/`, with a crate that exports `pub fn service() -> impl Service`, and add one line
//! at the end of this crate's `Cargo.toml`.

use service_host::Service;

/// Every service, in start order.
pub fn all_services() -> Vec<Box<dyn Service>> {
    let mut services: Vec<Box<dyn Service>> = include!(concat!(env!("OUT_DIR"), "/services.rs"));
    services.iter_mut().for_each(|service| service.receive_service_list(all_services));
    services
}
