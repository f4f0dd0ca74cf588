//! Services as a node runs them, on a cluster that the client's own tests simulate.

// The simulated network knows the client by the name of its package.
extern crate client as flotilla_client;

mod access;
mod clock;
mod listeners;
#[allow(dead_code, reason = "the client's tests use the rest")]
#[path = "../../../../client/tests/client/machine.rs"]
mod machine;
#[allow(dead_code, reason = "the client's tests use the rest")]
#[path = "../../../../client/tests/client/network.rs"]
mod network;
mod rig;
mod routes;
mod tasks;
