//! The requests of Kafka's admin clients that concern topics, settings and ACLs. Any node answers them.
//!
//! A token that may write to a topic may also create, configure, trim and delete it. Of the add-only roles, `append` may create it.

mod acls;
mod alter_configs;
mod delete_records;
mod describe_configs;
mod error;
mod topics;

pub(crate) use acls::{create_acls, delete_acls, describe_acls};
pub(crate) use alter_configs::{alter_configs, incremental_alter_configs};
pub(crate) use delete_records::delete_records;
pub(crate) use describe_configs::describe_configs;
pub(crate) use topics::{create_partitions, create_topics, delete_topics};
