//! Views of backups and clusters, and the comparison of their [datasets](service_host::dataset).
//!
//! ```text
//!   selectors ── expansion ──▶ pairs of datasets ── sorted listings ── compare ──▶ changes on disk
//! ```
//!
//! The *wanted* view is the backup, and the *current* one is the cluster or an earlier backup.

pub(crate) mod backup_view;
mod chunk_index;
pub(crate) mod cluster_view;
pub(crate) mod compare;
pub(crate) mod expansion;
pub(crate) mod kinds;
pub(crate) mod ownership;
pub(crate) mod selector;
pub(crate) mod sorted_items;
mod sorted_table;
pub(crate) mod space_kind;
pub(crate) mod space_roles;
mod space_writer;
mod temporary_files;
