// Only rustdoc reads the page, so that the crate also builds without the repository around it, as after `cargo vendor`.
#![cfg_attr(doc, doc = include_str!("../../docs/rust-client.md"))]
//!
//! # How the client works
//! A cluster of many Raft groups loses messages, changes leaders and restarts nodes, and an application wants
//! to say `put` and hear the truth: done, not done, or, rarely and honestly, *unknown*. This crate turns a
//! call into as many attempts as it takes within a deadline, such that the write takes effect **once**
//! however many of them arrive.
//!
//! ## Vocabulary
//! A **call** is what the application waits for; an **attempt** is one copy of it sent to one node. Attempts
//! travel in **batches** on a **lane**, one for each node. A write carries a **stamp**: its place in the
//! client's **session** with the key's shard. All attempts of a call carry the same stamp, so the cluster
//! recognises them. A call whose attempts may have taken effect without an answer is **unsettled**; an answer
//! under the same stamp settles it, and a call that ends unsettled fails with [`Outcome::Unknown`].
//!
//! ## How a call flows
//! ```text
//!   put ──▶ session ──────▶ directory ──────▶ lane to n2 ────────▶ transport ──▶ node
//!           draws a stamp   which node leads  gathers behind the   HTTP, or a
//!           in the window   the shard?        batch on its way     simulation
//!             ▲                 ▲                                      │
//!             │ confirmed,      │ hints, failures                      ▼
//!             │ closed, lost    │                                 answers, faults
//!             └─────────────────┴──────────────── call ◀───────────────┘
//!                                   settled? again, elsewhere, or the end
//! ```
//! While a batch to a node is on its way, further calls gather and leave as the next one, or beside it once they
//! are as many or it takes long: a lone call leaves at once, and a crowd shares few messages. Whatever waits
//! behind a batch that gets no answer is handed back unsent and goes to another node.
//!
//! ## One request path
//! Every method builds a [`proto::request::Request`] and reads its reply. A lane sends it: as it is to the [`LocalTransport`] of a
//! client within a node, otherwise to the [`Transport`] in the HTTP form that `wire.rs` defines. Items of batches are retried under
//! their stamps (`call.rs`), everything else by its retry policy (`failover.rs`). A new operation needs its method and its form.
//!
//! ## Nodes that hang
//! A request that waits for 250 ms without a sign of life from its node has the node probed. If the node ignores the probe for
//! 750 ms while another node answers, the request moves on, and all calls avoid that node until a probe finds it ready. Watches
//! and subscriptions leave after 2 s. A write that cannot be repeated, such as a transaction, goes only to a node that has just
//! answered, and ends as [`Outcome::Unknown`] after 2 s of silence. These times grow with [`Config::connect_timeout`].
//!
//! ## Spaces
//! Keys live in spaces, each with limits and permissions of its own; those of a client as it connects are in
//! `default`. [`Client::space`] gives a client for another, which `flotilla space add` or `POST /v1/spaces` has
//! created. The same key in two spaces is two keys.
//!
//! ## Changes
//! [`Client::watch`] tells of keys as they change, in order, without a gap and none twice, across nodes that die and shards
//! that move. Its token lets another program go on from there.
//!
//! ## Reads from any replica
//! [`Client::following`] gives a client whose reads any replica answers, once it has what this client has written. Its
//! [token](Client::token) lets another program see the same.
//!
//! ## Traces
//! [`Client::with_trace`] gives a client whose requests are a part of the program's own trace.
//!
//! ## Leases
//! [`Client::lease`] grants a claim that ends by itself unless it is kept alive. Keys that are attached to it go with it, and a
//! write that demands it takes effect only while it is alive.
//!
//! ## Time
//! [`Client::time`] reads the cluster's clock, which is the same for all nodes and clients whatever their wall clocks say.
//!
//! ## What exactly once rests on
//! - The server keeps a session's answers while it lives. A session lives an hour beyond its last write, but only
//!   ten minutes where the server must make room for others: calls end within [`DEADLINE_MAX`], and a session
//!   unused for [`IDLE_MAX`] is not continued.
//! - Those ten minutes pass by replicated time, which runs as the leaders' monotonic clocks do and never ahead of
//!   them. This process's clock must run no slower than half of theirs.
//! - A session that the server lost all the same is replaced. The machine's refusal says that this attempt was not
//!   carried out: a write of which no earlier attempt can have been is sent under the new session, any other ends
//!   as [`Outcome::Unknown`].
//! - A sequence is closed when its call has ended or was dropped, because no attempt follows.
//! - A node that answers "no effect" for a write keeps its word.
//!
//! ## What is missing
//! - A machine that sleeps for minutes in the middle of a call stops the clock that deadlines follow, so the first
//!   writes of a session could be repeated after a server under pressure forgot it.
//! - A scan over several pages is no snapshot, and the lag of a stale read is not reported.
//! - Hundreds of nodes: choosing among them is linear.

mod builder;
mod call;
mod client;
mod clock;
mod config;
mod credentials;
mod directory;
mod draft;
mod error;
mod failover;
mod fault;
mod fence;
mod following;
mod health;
mod http;
mod lane;
mod last_change;
mod lease;
mod misfit;
mod names;
mod operation;
mod principal;
mod random;
pub mod recipes;
mod routes;
mod scan;
mod seeds;
mod sequence;
mod session;
mod space;
mod sync;
mod time;
#[cfg(feature = "tls")]
mod tls_diagnosis;
mod topics;
mod transaction;
mod transport;
mod watch;
mod wire;

pub use builder::Builder;
pub use bytes::Bytes;
pub use client::Client;
pub use config::{ATTEMPT_TIMEOUT_MAX, Config, DEADLINE_MAX};
pub use credentials::Credentials;
pub use draft::{Draft, DraftScan, KeyValue, NumberedKey};
pub use error::Error;
pub use fence::Fence;
#[cfg(not(feature = "tls"))]
pub use http::hyper_pool::Http;
#[cfg(feature = "tls")]
pub use http::reqwest_pool::Http;
pub use lease::{Lease, LeaseTtl};
pub use misfit::Misfit;
pub use operation::{Deleted, Operation, Reply, Value, Written};
pub use principal::Principal;
pub use proto::request::item::Record;
pub use proto::request::{Cluster, Group, LastChange, Node};
pub use proto::{
    Code, Consistency, Expect, GroupId, LeaseId, Limits, NodeId, Outcome, Revision, SCANNED_KEYS_MAX,
    ShardId, Version,
};
pub use recipes::{Election, Held, Holder, Lock};
pub use scan::{PAGE_BYTES, PAGE_RECORDS, Page, Range, Scan};
pub use seeds::IntoSeeds;
pub use sequence::Numbered;
pub use session::{IDLE_MAX, WINDOW};
pub use time::{ClusterTime, TimeSource};
pub use topics::{Delivery, Message, Published, Subscription};
pub use traces::{Context as TraceContext, NoContext};
pub use transaction::{Transacted, Transaction};
pub use transport::{
    BATCH_CONTENT_TYPE, EPOCH_HEADER, FORWARDED_HEADER, Listening, LocalTransport, REQUEST_ID_HEADER,
    Request, Response, Transport, TransportError,
};
pub use watch::{Change, ChangeKind, Changes, Watch, Watched};
