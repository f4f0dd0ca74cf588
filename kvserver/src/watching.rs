//! Watches: delivers changes to watchers at any node.
//!
//! Every shard keeps its latest changes by revision and takes them along when it moves. A watch is therefore just a position
//! in each of its shards, from which any replica can resume: it writes nothing, and survives the loss of a node.
//!
//! ```text
//!  replica here, or on another node ──cursors──▶ changes ──▶ WatcherRegistry: one reader for each group
//!         ▲                                                        ▼
//!         └── wakes when a change is applied          a queue for each watcher ──▶ ActiveWatchStream ──▶ caller
//!                                                     bounded; a slow watcher resumes from its position
//! ```
//!
//! - [`selection`](mod@selection): the watched keys; [`token`](mod@token): the positions, as callers store them.
//! - [`poll`](mod@poll): the changes that a replica reports; [`registry`](mod@registry): the registered watchers;
//!   [`filter`](mod@filter): the union of their keys, which limits what replicas send.
//! - [`dispatcher`](mod@dispatcher): polls replicas for changes; [`watcher`](mod@watcher): one watch.

mod catch_up;
pub(crate) mod dispatcher;
pub(crate) mod filter;
pub(crate) mod poll;
pub(crate) mod registry;
pub(crate) mod selection;
pub(crate) mod token;
pub(crate) mod watcher;
