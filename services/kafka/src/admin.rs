//! The requests of Kafka's admin clients that concern topics, settings and the cluster. Any node answers them.
//!
//! A token that may write to a topic may also create, configure, trim and delete it. Of the add-only roles, `append` may create it.

mod acls;
mod alter_configs;
mod delete_records;
mod describe_configs;
mod error;
mod log_dirs;
mod node_status;
mod placement;
mod producers;
mod quorum;
mod quotas;
mod topics;

pub(crate) use acls::{create_acls, delete_acls, describe_acls};
pub(crate) use alter_configs::{alter_configs, incremental_alter_configs};
pub(crate) use delete_records::delete_records;
pub(crate) use describe_configs::describe_configs;
pub(crate) use log_dirs::describe_log_dirs;
pub(crate) use placement::{alter_partition_reassignments, elect_leaders, list_partition_reassignments};
pub(crate) use producers::describe_producers;
pub(crate) use quorum::describe_quorum;
pub(crate) use quotas::{alter_client_quotas, describe_client_quotas};
pub(crate) use topics::{create_partitions, create_topics, delete_topics};
