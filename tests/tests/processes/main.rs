//! Clusters of real processes, and the commands that ask them: what a user of the whole sees, without faults or with
//! the plainest of them, a process that is killed.
//!
//! One binary, so that its tests run beside each other: each waits for elections, restarts and moves most of the time.
//! What is timed stands alone, in `leader_failure.rs`.

mod access;
mod backup;
mod backup_page;
mod bad_input;
mod balancer;
mod chat;
mod child_processes;
mod cluster_time;
mod commands;
mod consul;
mod consul_agent;
mod consul_dns;
mod consul_keys;
mod curl;
mod descriptors;
mod dev;
mod doors;
mod durability;
mod events;
mod figures;
mod framing;
mod frozen_node;
mod full_disk;
mod golden;
mod growing;
mod guests;
mod hanging_node;
mod import;
mod leadership;
mod lock_waiters;
mod logs;
mod manifests;
mod mapreduce;
mod membership;
mod messaging;
mod moves;
mod permission_table;
mod permissions;
mod protocols;
mod proxying;
mod readiness;
mod recipes;
mod redis_limits;
mod redis_ranges;
mod redis_scripts;
mod registry;
mod reload;
mod request_input;
mod restore;
mod rolling;
mod routing;
mod secured;
mod services;
mod shards;
mod space;
mod spaces;
mod tls;
mod tokens;
mod topics;
mod traces;
mod upgrade;
mod web;
