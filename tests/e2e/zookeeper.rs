//! The ZooKeeper endpoint. `tests/clients/zookeeper` runs ZooKeeper's own clients, and the comparison with ZooKeeper itself.

mod cluster;
mod differences;
mod histories;
mod low_memory;
mod monitors;
mod procedures;
mod random_requests;
mod sessions;
