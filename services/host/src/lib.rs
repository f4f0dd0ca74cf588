//! What a service is made of, and what a node gives it.
//!
//! # The problem
//! A cluster that keeps keys safe can carry more than keys: a registry, a chat, a balancer. Each of them needs routes,
//! ports that speak other protocols, work that goes on by itself, and somebody to start, bound, watch and stop all that.
//! A service says what it consists of; this crate does the rest, the same way for all.
//!
//! # Vocabulary
//! A **service** is a name and its **parts**: **routes** under `/v1/<name>`, **doors**, which are ports that speak
//! somebody else's protocol, **tasks**, which run on every node or on one node at a time, and a **page** in the console.
//! The **host** is what a node gives a service: a client of the cluster, other nodes' views, the process's log. A
//! **caller** is who asks; each route and each door says which **right** its callers need.
//!
//! # How they run
//! ```text
//!   node starts ──▶ parts(host) of every service ──▶ routes answer
//!   node is ready ──▶ doors listen, tasks begin, service by service
//!                        │ a part that fails or panics starts again after a growing delay, alone
//!   node stops ──▶ the last service first: stopping() ends, reads at doors end, tasks have a moment left
//!                        ▼
//!   node stops to serve
//! ```
//! What a service lets in is bounded before it is read: the bytes of a body, the bytes and the time of a line at a door,
//! and how many connections there are. The node's HTTP front end bounds time and memory for all routes together.
//!
//! # Where a service keeps its state
//! In the cluster, and nowhere else: any node may take a service over at any moment. What it remembers beside that is a
//! copy that it can do without.
//!
//! # Time and pauses
//! A service reads the cluster's clock by [`Host::time`], never its machine's. When the process was paused, the host drops
//! every task before it runs again and starts it anew; [`Host::unless_paused`] does the same for other work.
//!
//! # Example
//! `services/sample` is a whole service, and docs/services.md explains it.
//!
//! # What is missing
//! - A task that runs on one node at a time and is cut off may have sent a write that takes effect after another node
//!   began. Where that matters it writes with a condition.

mod adapter;
mod clock;
mod command;
mod connection;
mod delegated_write;
mod descriptors;
mod door;
mod entrance;
mod environment;
mod error;
mod guard;
mod host;
pub mod html;
mod http;
mod log_tail;
mod methods;
mod pause;
mod playground;
mod route_table;
mod routes;
mod service;
mod services;
mod settings;
mod sockets;
mod status;
mod supervisor;
mod task;
mod unread_input;
mod web;

pub use access::{COOKIE, Caller, is_protected_space};
pub use adapter::JsonBody;
pub use clock::{CLOCK_KEY, CLOCK_PATH, CLOCK_SKEW_MS_MAX, CLOCK_SPACE, ClockSkew, NodeClock};
pub use command::{Command, CommandOption, Tell, found_space, send_change};
pub use connection::Connection;
pub use descriptors::{ConnectionKind, descriptor_reserve};
pub use door::{Datagram, Door};
pub use entrance::{Access, Pass};
pub use environment::Environment;
pub use error::{Failure, deepest};
pub use guard::Guard;
pub use host::{Host, NodeContext, Page, PageRequest, ServicePage};
pub use http::{DoorRoutes, Visitor};
pub use http_routes::{
    Content, DocumentedInput, DocumentedOutput, Header, Parameter, Problem, ResponseBody, ResponseDoc,
    RouteDoc, SIGN_IN, ServiceRoute, into_router, relative_url, with_relative_urls,
};
pub use log_tail::{LogLine, LogTail};
pub use maud::Markup;
pub use pause::{Paused, WallClock};
pub use playground::{Action, NodeState, Playground, PlaygroundNode};
pub use proto::{NodeId, PROGRAM_HEADER, Right};
pub use routes::{BODY_BYTES_MAX, Routes};
pub use service::{Parts, Service};
pub use services::Services;
pub use settings::{CustomSetting, DoorSettings, Settings};
pub use sockets::{DatagramSocket, Sockets, StreamListener, StreamSocket};
pub use status::PartStatus;
pub use task::{Task, with_state};
pub use web::web;
