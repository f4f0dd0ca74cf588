//! Whose each space is, and so whether it can be put back key by key. All of it follows from the services' declarations.

use kvserver::service::{AccessJson, SpaceJson};
use proto::is_space_name;
use service_catalog::{all_data_kinds, all_services, missing_feature};
use service_host::dataset::{DatasetKind, PlainSpace};
use std::rc::Rc;

/// What a space is to a restore of parts.
#[derive(Clone, Copy, Debug)]
pub(crate) enum SpaceRole {
    /// No service knows it.
    User,
    /// A service's, which is put back key by key.
    Service(PlainSpace),
    /// It holds the datasets of the kind with this name.
    Datasets(&'static str),
    /// It stays as it is, like those of tokens, registrations and logs.
    Kept,
}

/// See the module.
pub(crate) struct SpaceRoles {
    kinds: Vec<Rc<dyn DatasetKind>>,
    plain: Vec<PlainSpace>,
    /// The spaces of all data kinds.
    declared: Vec<&'static str>,
}

impl SpaceRoles {
    pub(super) fn new(kinds: Vec<Rc<dyn DatasetKind>>) -> Self {
        let plain = all_services().iter().filter_map(|service| service.plain_space()).collect();
        let declared =
            all_data_kinds().iter().flat_map(|kind| kind.spaces()).map(|space| space.name).collect();
        Self { kinds, plain, declared }
    }

    /// The name of the kind whose datasets `space` holds.
    pub(crate) fn find_owner(&self, space: &str) -> Option<&'static str> {
        self.kinds.iter().find(|kind| kind.owns_space(space)).map(|kind| kind.name())
    }

    /// Says why a restore cannot write `space` key by key.
    pub(crate) fn require_plain(&self, space: &str) -> Result<(), String> {
        match self.role_of(space) {
            _ if !is_space_name(space) => Err(format!("no space can have this name: {space}")),
            SpaceRole::Datasets(kind) => {
                Err(format!("the space {space} only stores other datasets: select them with --{kind}"))
            }
            SpaceRole::Kept => {
                Err(format!("the space {space} belongs to the running cluster, and stays as it is"))
            }
            SpaceRole::User | SpaceRole::Service(_) => Ok(()),
        }
    }

    pub(crate) fn role_of(&self, space: &str) -> SpaceRole {
        match (self.find_owner(space), self.plain.iter().find(|plain| plain.name == space)) {
            (Some(kind), _) => SpaceRole::Datasets(kind),
            (None, Some(plain)) if plain.is_live_key(b"") => SpaceRole::Kept,
            (None, Some(plain)) => SpaceRole::Service(*plain),
            _ if self.declared.contains(&space) || missing_feature(space).is_some() => SpaceRole::Kept,
            _ => SpaceRole::User,
        }
    }
}

impl SpaceRole {
    /// Whether the space is a dataset itself.
    pub(crate) fn is_plain(self) -> bool {
        matches!(self, Self::User | Self::Service(_))
    }

    /// What its service declares of its keys.
    pub(crate) fn declaration(self) -> Option<PlainSpace> {
        if let Self::Service(plain) = self { Some(plain) } else { None }
    }
}

/// The access mode and the limits of the space `name`; empty if it has none.
pub(crate) fn describe_space_rules(spaces: &[SpaceJson], name: &str) -> String {
    let Some(space) = spaces.iter().find(|space| space.name == name) else { return String::new() };
    let rules = [
        (space.access == AccessJson::ReadOnly).then(|| "read-only".to_owned()),
        (space.access == AccessJson::Closed).then(|| "closed".to_owned()),
        space.keys_max.map(|max| format!("at most {max} keys")),
        space.bytes_max.map(|max| format!("at most {max} bytes")),
        space.value_bytes_max.map(|max| format!("at most {max} bytes a value")),
    ];
    Vec::from_iter(rules.into_iter().flatten()).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Users' and services' data goes back. What secures the cluster, or describes the present, stays.
    #[test]
    fn every_space_has_its_role() {
        let roles = SpaceRoles::new(Vec::new());
        for space in "default app.shop files".split(' ') {
            assert!(matches!(roles.role_of(space), SpaceRole::User), "{space}");
        }
        for space in "schedule work mapreduce stream consul web chat balancer flotilla-metrics".split(' ') {
            assert!(matches!(roles.role_of(space), SpaceRole::Service(_)), "{space}");
        }
        let own =
            "signing apps clock restore chunks settings certificates telemetry etcd etcd-auth".split(' ');
        for space in
            own.map(|it| format!("flotilla-{it}")).chain(["access", "registry", "members"].map(String::from))
        {
            assert!(matches!(roles.role_of(&space), SpaceRole::Kept), "{space}");
        }
    }
}
