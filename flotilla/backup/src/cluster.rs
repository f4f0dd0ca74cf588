//! Requests to a running cluster, other than those for keys.

pub(crate) mod admin;
pub(crate) mod chunk_client;
pub(crate) mod connector;
pub(crate) mod last_point;
pub(crate) mod space_list;
