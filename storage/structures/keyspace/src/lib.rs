//! Redis' data types, commands and scripts on the cluster's keys. Acknowledged writes are on a quorum's disks, and any node
//! serves all keys.
//!
//! ```text
//!   Redis endpoint ───────┬──▶ engine ──▶ commands (strings, lists, …) ──▶ view ──▶ store: the cluster's keys
//!   InProcessRedisClient ─┘
//! ```
//! Commands are plain functions of a view: they see the data that was read and record their changes. The engine fetches what
//! they need and commits the changes.
//!
//! A service that keeps its data in these types uses [`InProcessRedisClient`]. The Redis endpoint drives a [`CommandEngine`]
//! itself. Connections and subscriptions are the endpoint's, and scripts reach them through [`ScriptEndpoint`].

mod arguments;
mod bitfield;
mod bitmaps;
mod blocking;
mod budget;
mod change_feed;
mod channels;
mod collections;
mod command_table;
mod consumer_groups;
#[cfg(test)]
mod cost_tests;
mod deadline;
mod dispatch;
mod engine;
mod error;
#[cfg(test)]
mod fake_store;
mod footprint;
mod gc_marker;
mod hashes;
mod head;
mod key_layout;
mod key_summary;
mod keys;
mod keyspace;
mod lane;
mod lane_router;
mod lane_tasks;
#[cfg(test)]
mod large_data_tests;
mod limits;
mod lists;
mod member_key;
mod memory;
mod outage;
mod overflow_ref;
mod pipeline;
mod placeholder;
mod read_cache;
mod reply;
mod reservation;
mod restore;
mod sample;
mod scan;
mod script;
mod script_context;
mod script_host;
mod script_keys;
mod scripts;
mod sets;
mod size;
mod sort;
mod sorted_sets;
mod store;
mod streams;
mod strings;
mod sweep;
mod unit;
mod view;
mod waiters;
mod watch;
mod watch_condition;
mod zset_layout;
mod zset_ranges;

pub use arguments::{is_keyword, parse_integer};
pub use blocking::{blocking_timeout_ms, execute_blocking};
pub use budget::ReplyMemory;
pub use channels::{SHARDED, channel_access_error, sharded_topic};
pub use collections::{InProcessRedisClient, KeyWatcher, build_command, reply_to_problem};
pub use command_table::{COMMANDS, CommandEffect, CommandSpec, find_command, matches_arity};
pub use dispatch::{check_keys, find_publish_command};
pub use engine::CommandEngine;
pub use error::{
    CommandError, CommandResult, NOT_EXECUTED, invalid_subcommand_error, reject_command, syntax_error,
    unknown_subcommand_error,
};
pub use key_layout::KeyLayout;
pub use key_summary::KeySummary;
pub use keys::{DATABASES, parse_db_index};
pub use keyspace::{
    count_keys, find_matching_keys, is_keyspace_command, random_key, remove_all_keys, scan_page,
};
pub use limits::VALUE_BYTES_MAX;
pub use pipeline::{PipelineBatchTally, execute_read_batch, execute_write_batch};
pub use reply::{REPLY_BYTES_MAX, Reply, encode_pushes};
pub use restore::{RedisRestorePlan, redis_key_of_head};
pub use scan::{ScanRequest, check_pattern};
pub use script::REDIS_VERSION;
pub use script_context::ScriptEndpoint;
pub use script_host::register_script_endpoint;
pub use scripts::{NO_SCRIPT, ScriptCache, is_evalsha};
pub use store::{cluster_error_reply, error_text};
pub use sweep::sweep_task;
pub use unit::{AtomicCommandBatch, ValidatedCommand};
pub use watch::WatchedKeys;
pub use watch_condition::{WatchCondition, WatchConditions};
