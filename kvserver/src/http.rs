//! The HTTP front end: from bytes on a socket to a handler of `api` and back.
//!
//! It owns sockets, limits and problem documents, and knows no resource. It relies on the node through the trait
//! [`Service`](crate::service::Service) alone. It must never hand on a request that it has not read to its end and found
//! good in every part, because what is refused here must have had no effect.
//!
//! ```text
//!   server       puts the routes of `api` on a socket: accepts, drains connections at the end
//!     places       how many there are, and who leaves when they run out
//!     suspension   whether the process did not run for a while: older connections are closed then
//!     connection   one connection: who is slow and who is idle (activity), how to part from who still sends (socket)
//!       exchange     a request, looked up in the one route table: the node's routes (route) and the services'
//!         pipeline     what every request passes: id, trace (traced), origin, identity, permission, limit, audit, metrics
//!           front        what all requests share; guard, origin: whether a page of another site sent it
//!           target · condition · body · json      how the node's handlers read requests
//!           service_handler                       calls a service's axum handler
//! ```

mod activity;
pub(crate) mod answer_body;
mod blocking;
mod body;
pub(crate) mod condition;
pub(crate) mod config;
mod connection;
pub(crate) mod exchange;
pub(crate) mod front;
mod guard;
pub(crate) mod json;
pub(crate) mod keep_alive;
mod origin;
mod permit;
mod pipeline;
mod places;
pub(crate) mod problem;
pub(crate) mod request_id;
pub(crate) mod route;
mod server;
mod service_handler;
mod socket;
mod suspension;
pub(crate) mod target;
mod traced;
pub(crate) mod traffic;

pub use config::{Config, ConfigError};
pub(crate) use config::{TIMEOUT_MAX, json_bytes_max};
pub use guard::Guard;
pub use server::{Beside, BindError, Drained, Server, WAITING_MAX};
