//! The etcd endpoint and its trees. `tests/clients/etcd` runs etcd's own clients, and compares with etcd itself.

mod cluster;
mod grpc_client;
mod histories;
mod large_lists;
mod monitoring;
mod procedures;
mod requests;
mod robustness;
mod users;

use embedded_node::{etcd as gateway, grpc};
