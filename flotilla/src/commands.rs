//! The commands that use a cluster or its files, one module each, and the command line that leads to them.

mod admin;
pub(crate) mod automation;
pub(crate) mod backup;
mod backup_error;
#[cfg(feature = "bench")]
pub(crate) mod bench;
pub(crate) mod cert;
pub(crate) mod controller;
pub(crate) mod damage;
pub(crate) mod doctor;
mod drain;
mod give_up;
pub(crate) mod group;
pub(crate) mod help;
pub(crate) mod inspect;
mod interruption;
pub(crate) mod kv;
pub(crate) mod manual;
pub(crate) mod node_command;
mod observer;
mod offline;
pub(crate) mod profile;
pub(crate) mod rate_limit;
pub(crate) mod ready;
pub(crate) mod recover;
mod released_forms;
pub(crate) mod replicas;
pub(crate) mod restore;
pub(crate) mod setting;
pub(crate) mod shard;
pub(crate) mod space;
pub(crate) mod status;
pub(crate) mod synonyms;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod upgrade;
pub(crate) mod verify;
