//! Three complete nodes in one process: simulated disks and peer network, real HTTP on loopback, real time with short
//! elections. Responses are checked against what the cluster stores.

#![expect(clippy::unwrap_used, reason = "in a test, a panic is the answer")]

mod admin;
mod answers;
mod cut_off;
mod disks;
mod fleet;
mod http_client;
mod in_process;
mod joining;
mod largest;
mod leaders;
mod leases;
mod listing;
mod reads;
mod routing;
mod sequences;
mod serving;
mod spaces;
mod stopping;
mod tokens;
mod transactions;
#[path = "../sharded/wait.rs"]
mod wait;
mod watching;
mod wire;

/// A client for streamed responses.
fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}
