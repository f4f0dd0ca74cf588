//! A thousand clients reconnect to one endpoint, and list or watch the same large data at once.
//!
//! Nodes have 512 MiB of memory, and default settings otherwise. The responses together exceed that limit. No client retries, each
//! checks that it has all the data, and no node may exceed its limit.

mod connector;
mod driver;
mod edge;
mod etcd;
mod full_node;
mod http_clients;
mod keys;
mod messages;
mod payload;
mod redis;
mod storage;
mod telemetry;
mod zookeeper;
