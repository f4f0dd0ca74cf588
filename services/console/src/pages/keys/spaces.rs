//! The cluster's spaces, and which of them are the user's.

use common::btree::CollectBTree;
use serde::Deserialize;
use service_host::{Host, Problem, Service, is_protected_space};
use std::collections::BTreeSet;
use std::sync::OnceLock;

/// The response of `GET /v1/spaces`.
#[derive(Deserialize)]
pub(crate) struct SpaceList {
    /// The version of the cluster map, which holds the limits.
    pub(super) epoch: u64,
    /// `default` first, then by name.
    pub(crate) spaces: Vec<SpaceSummary>,
}

/// A space's usage and limits.
#[derive(Default, Deserialize)]
pub(crate) struct SpaceSummary {
    pub(crate) name: String,
    pub(super) keys: u64,
    pub(super) bytes: u64,
    pub(super) access: String,
    pub(super) keys_max: Option<u64>,
    pub(super) bytes_max: Option<u64>,
    pub(super) value_bytes_max: Option<u64>,
}

/// Who writes a space's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpaceKind {
    User,
    /// A database of the Redis endpoint, which this node runs.
    Redis {
        db: u16,
    },
    /// flotilla or one of its services.
    Internal,
}

/// The names of the services that own the space of their name.
#[derive(Default)]
struct ServiceSpaces(OnceLock<BTreeSet<&'static str>>);

/// Tells [`SpaceKind::of`] the binary's services. Those that are off count too, because other nodes may run them.
pub(crate) fn register_service_spaces(host: &Host, services: &[Box<dyn Service>]) {
    let owners = services.iter().filter(|service| service.has_node_keys());
    host.shared::<ServiceSpaces>().0.get_or_init(|| owners.map(|service| service.name()).collect_set());
}

pub(crate) async fn list_spaces(host: &Host) -> Result<SpaceList, Problem> {
    let body = host.client().get_from_any_node("/v1/spaces").await?;
    let malformed =
        |_| Problem::internal("a node sent a malformed list of spaces", proto::FailureOutcome::None);
    let mut list: SpaceList = serde_json::from_slice(&body).map_err(malformed)?;
    list.spaces.sort_by_cached_key(|space| (space.name != proto::DEFAULT_SPACE, space.name.clone()));
    Ok(list)
}

impl SpaceSummary {
    /// Whether it holds the user's own keys and is not closed.
    pub(crate) fn is_open_user_space(&self, host: &Host) -> bool {
        self.access != "closed" && SpaceKind::of(host, &self.name) == SpaceKind::User
    }
}

impl SpaceKind {
    pub(crate) fn of(host: &Host, space: &str) -> Self {
        let is_of_service = host.shared::<ServiceSpaces>().0.get().is_some_and(|names| names.contains(space));
        match redis_database(space) {
            Some(db) if host.pages().iter().any(|page| page.name() == "redis-keys") => Self::Redis { db },
            None if !is_of_service && !space.starts_with("flotilla-") && !is_protected_space(space) => {
                Self::User
            }
            _ => Self::Internal,
        }
    }
}

fn redis_database(space: &str) -> Option<u16> {
    match space.strip_prefix("redis")? {
        "" => Some(0),
        suffix => (1..16).find(|db| suffix == format!(".{db}")),
    }
}
