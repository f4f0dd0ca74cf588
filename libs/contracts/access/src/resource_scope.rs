//! Key scopes that stand for resources other than keys, as `--keys files/photos` does for files.

use crate::caller::{Caller, PermissionTarget};
use crate::forbidden_message::{describe_missing_role, describe_token_limits};
use crate::grant::{Grant, KeyScope, Role, TOPICS_SCOPE};
use crate::scoped_resource::ScopedResource;
use crate::token_role::ResourceAction;
use proto::{Error, Right};

pub(crate) const FILES: ResourceScope = ResourceScope {
    name: "files",
    pattern: "BUCKET/PREFIX",
    services: &["files", "s3", "tftp"],
    live_services: &[],
    space: "flotilla-files",
};

pub(crate) const TOPICS: ResourceScope = ResourceScope {
    name: TOPICS_SCOPE,
    pattern: "PREFIX",
    services: &["topics", "kafka", "pubsub"],
    live_services: &["redis"],
    space: "flotilla-log",
};

/// The resources other than keys that a key scope can limit.
pub const RESOURCE_SCOPES: [ResourceScope; 2] = [FILES, TOPICS];

/// A kind of resource that key scopes can limit.
#[derive(Debug)]
pub struct ResourceScope {
    /// What stands for these resources in a key scope, in place of a space.
    pub name: &'static str,
    /// The form of what follows that name and a slash, for messages.
    pub pattern: &'static str,
    /// The services that serve them. A token for one of these reaches all resources, unless it has such a scope.
    pub(crate) services: &'static [&'static str],
    /// The services that pass on only their live messages. Such a scope limits those too.
    pub(crate) live_services: &'static [&'static str],
    /// The space that stores them.
    pub(crate) space: &'static str,
}

impl ResourceScope {
    /// Whether a token reaches all of these resources through one of its `services`, although its `keys` seem to confine it.
    pub fn is_left_open_by(&self, keys: &[KeyScope], services: &[String]) -> bool {
        let grant = Grant { role: Role::Read, keys: keys.to_vec(), services: services.to_vec() };
        !keys.is_empty() && !grant.covers_key_prefix(self.name, b"") && self.is_fully_covered_by(&grant)
    }

    /// The resources that `name` stands for in a key scope.
    pub(crate) fn named(name: &str) -> Option<Self> {
        RESOURCE_SCOPES.into_iter().find(|resource| resource.name == name)
    }

    /// Checks that the caller's role allows `action`, and that the caller reaches all resources or has a scope whose prefix
    /// `covers` accepts. A token with scopes per service needs one for `resource`.
    pub(crate) fn check(
        &self,
        caller: &Caller,
        action: ResourceAction,
        resource: ScopedResource<'_>,
        covers: impl Fn(&str) -> bool,
        describe_action: impl Fn() -> String,
    ) -> Result<(), Error> {
        if let Some(verdict) = caller.check_scopes(action, resource, &describe_action) {
            return verdict;
        }
        let Caller::Holder(holder) = caller else {
            return caller.may(Right::Read, PermissionTarget::Anything);
        };
        let reason = if !holder.role.allows(action) {
            describe_missing_role(action.usual_role(), holder.role)
        } else if self.is_fully_covered_by(&holder.limits) || holder.limits.prefixes_in(self.name).any(covers)
        {
            return Ok(());
        } else {
            describe_token_limits(holder.role, &holder.limits)
        };
        Err(holder.denial(&describe_action(), &reason))
    }

    pub(crate) fn is_fully_covered_by(&self, grant: &Grant) -> bool {
        let has_scope = grant.prefixes_in(self.name).next().is_some();
        grant.covers_key_prefix(self.name, b"")
            || (!has_scope && self.services.iter().any(|service| grant.covers_service(service)))
    }
}

/// A caller whose token has these limits.
#[cfg(test)]
pub(crate) fn holder(role: Role, keys: &[&str], services: &[&str]) -> Caller {
    Caller::with_grant(Grant { role, ..grant(crate::AssignableTokenRole::Read, keys, services).unwrap() })
}

/// The grant of a new token with these limits.
#[cfg(test)]
pub(crate) fn grant(
    role: crate::AssignableTokenRole,
    keys: &[&str],
    services: &[&str],
) -> Result<Grant, String> {
    let keys = keys.iter().map(|keys| keys.parse().expect("keys")).collect();
    Grant::new(role, keys, services.iter().map(|name| (*name).to_owned()).collect())
}
