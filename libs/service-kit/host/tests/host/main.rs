//! Services as a node runs them, on a cluster that the client's own tests simulate.

mod access;
mod automations;
mod clock;
mod listeners;
mod memory;
mod rig;
mod routes;
mod tasks;

use fake_cluster::network;
