//! Clusters of real processes and the commands that use them, by area.
//!
//! The tests share one binary, which compiles the harness once. Timed tests run alone, in `tests/leader_failure.rs`.

mod cluster;
mod crowds;
mod docs;
mod edge;
mod etcd;
mod host;
mod jobs;
mod keys;
mod messages;
mod operations;
mod redis;
mod security;
mod storage;
mod support;
mod telemetry;
mod zookeeper;
