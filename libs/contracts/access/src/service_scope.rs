//! A scope: one role for some resources of one service, written `SERVICE:ROLE` or `SERVICE:ROLE:NAME`.

use crate::grant::CLUSTER;
use crate::token_role::AssignableTokenRole;
use proto::is_space_name;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

pub(crate) const KEYS: &str = "keys";
pub(crate) const FILES: &str = "files";
pub(crate) const TOPICS: &str = "topics";
pub(crate) const CHANNELS: &str = "channels";
pub(crate) const REDIS: &str = "redis";
pub(crate) const REGISTRY: &str = "registry";
pub(crate) const CONSUL: &str = "consul";

/// The services whose scopes take a name, each with the endpoints that serve its resources.
const ENDPOINTS: [(&str, &[&str]); 6] = [
    (KEYS, &[]),
    (FILES, &[FILES, "s3"]),
    (TOPICS, &[TOPICS, "kafka"]),
    (CHANNELS, &["pubsub"]),
    (REDIS, &[REDIS]),
    (REGISTRY, &[REGISTRY, CONSUL]),
];

const SCOPE_BYTES_MAX: usize = 512;

/// One role for some resources of one service, such as `topics:write:shop.*`, `redis:write:3` or `logs:send`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ServiceScope {
    service: String,
    role: AssignableTokenRole,
    /// A final `*` makes it a prefix, and it has no other. For keys and files, only a prefix has a slash.
    name: String,
}

impl ServiceScope {
    /// A service's name, or `keys`, `channels` or `cluster`.
    pub fn service(&self) -> &str {
        &self.service
    }

    /// What it allows there.
    pub fn role(&self) -> AssignableTokenRole {
        self.role
    }

    /// The name of its resource, or a prefix that ends in `*`. For all resources it is `*`.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The database, if this is a scope for one Redis database.
    pub fn redis_database(&self) -> Option<u32> {
        self.name.parse().ok().filter(|_| self.service == REDIS)
    }

    /// The services that admit its token.
    pub(crate) fn endpoints(&self) -> impl Iterator<Item = &str> {
        let listed: Option<&[&str]> = match (self.service(), self.role) {
            // Consul's port admits only writers.
            (REGISTRY, AssignableTokenRole::Read) => None,
            (service, _) => endpoints_of(service),
        };
        listed.into_iter().flatten().copied().chain(listed.is_none().then_some(self.service()))
    }

    pub(crate) fn opens(&self, endpoint: &str) -> bool {
        self.endpoints().any(|name| name == endpoint)
    }

    /// Whether it covers a resource. Only `*` covers the empty name, which therefore stands for all resources.
    pub(crate) fn covers(&self, name: &str) -> bool {
        self.name.strip_suffix('*').map_or(self.name == name, |prefix| name.starts_with(prefix))
    }

    /// The prefix of the keys that it covers in a space or bucket; `None` if it covers none.
    pub(crate) fn prefix_in(&self, container: &str) -> Option<&str> {
        let is_covered =
            self.name.split_once('/').map_or(self.covers(container), |(own, _)| own == container);
        is_covered.then(|| self.key_prefix())
    }

    pub(crate) fn key_prefix(&self) -> &str {
        self.name.split_once('/').map_or("", |(_, prefix)| prefix.trim_end_matches('*'))
    }

    fn validate(&self) -> Result<(), String> {
        let (service, role) = (self.service(), self.role);
        // Consul also has keys and sessions, which no scope for the registry covers.
        let owner = ENDPOINTS.iter().find(|(_, endpoints)| service != CONSUL && endpoints.contains(&service));
        if let Some((owner, _)) = owner.filter(|(owner, _)| *owner != service) {
            return Err(format!("scopes for {service} begin with {owner}"));
        }
        let has_role = match role {
            AssignableTokenRole::Read => true,
            AssignableTokenRole::Write => service != CLUSTER,
            _ => role.add_only_services().iter().any(|endpoint| self.opens(endpoint)),
        };
        if !has_role {
            return Err(format!("a scope for {service} cannot have the role {role}"));
        }
        self.name_flaw().map_or(Ok(()), |flaw| Err(flaw.to_owned()))
    }

    fn name_flaw(&self) -> Option<&'static str> {
        let name = self.name();
        let stem = name.strip_suffix('*').unwrap_or(name);
        let container = stem.split_once('/').map_or(stem, |(container, _)| container);
        Some(match self.service() {
            _ if name == "*" => return None,
            service if endpoints_of(service).is_none() => {
                "only scopes for keys, files, topics, channels, redis and registry take a name"
            }
            _ if stem.is_empty() || stem.contains('*') => {
                "expected a name, or a prefix with one * at its end"
            }
            // Database 0 stores the functions that tokens for all databases run with their own rights.
            REDIS if !matches!(self.redis_database(), Some(1..=15)) => {
                "expected a database from 1 to 15 (0 is shared)"
            }
            KEYS | FILES if container.is_empty() || (stem == name && container != stem) => {
                "expected a space or bucket, or a prefix in one, such as shop/public/*"
            }
            KEYS if stem == name && !is_space_name(name) => "expected the name of a space",
            _ => return None,
        })
    }
}

pub(crate) fn endpoints_of(service: &str) -> Option<&'static [&'static str]> {
    ENDPOINTS.iter().find(|(name, _)| *name == service).map(|(_, endpoints)| *endpoints)
}

impl FromStr for ServiceScope {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        if text.len() > SCOPE_BYTES_MAX || text.contains(char::is_control) {
            return Err(format!("a scope has at most {SCOPE_BYTES_MAX} bytes and no control characters"));
        }
        let mut parts = text.splitn(3, ':');
        let service = parts.next().filter(|service| !service.is_empty());
        let (Some(service), Some(Ok(role))) = (service, parts.next().map(AssignableTokenRole::from_str))
        else {
            return Err(format!(
                "expected SERVICE:ROLE or SERVICE:ROLE:NAME, such as topics:write:shop.*: {text}"
            ));
        };
        let scope = Self { service: service.to_owned(), role, name: parts.next().unwrap_or("*").to_owned() };
        scope.validate().map_err(|why| format!("{why}: {text}"))?;
        Ok(scope)
    }
}

impl TryFrom<String> for ServiceScope {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<ServiceScope> for String {
    fn from(scope: ServiceScope) -> Self {
        scope.to_string()
    }
}

impl fmt::Display for ServiceScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.service, self.role)?;
        if self.name == "*" { Ok(()) } else { write!(f, ":{}", self.name) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A scope prints as it was written, and one that no service could enforce as written is refused.
    #[test]
    fn only_enforceable_scopes_parse() {
        for text in
            "logs:send keys:read:default/a:b* files:append:shop.* redis:write:3 consul:read".split(' ')
        {
            assert_eq!(text.parse::<ServiceScope>().unwrap().to_string(), text);
        }
        let misspelled = "topic:read:a".parse::<ServiceScope>().unwrap_err();
        assert!(ENDPOINTS.iter().all(|(service, _)| misspelled.contains(*service)), "{misspelled}");
        let invalid = "logs :read logs:admin logs:backup keys:send files:send cluster:write s3:read pubsub:read logs:read:shop \
                       topics:read: topics:read:a*b redis:write:1* redis:write:0 redis:write:16 files:read:a/b files:read:/*";
        for text in invalid.split(' ') {
            assert!(text.parse::<ServiceScope>().is_err(), "{text}");
        }
    }

    proptest::proptest! {
        /// An accepted scope round-trips, and only `*` stands for all resources.
        #[test]
        fn accepted_scopes_round_trip(text in "(keys|files|topics|redis|logs):(read|write|send)(:[a1é:/*\n]{0,4})?") {
            if let Ok(scope) = text.parse::<ServiceScope>() {
                assert!(!scope.name().contains('\n'));
                assert_eq!(scope.covers(""), scope.name() == "*");
                assert_eq!(scope.to_string().parse::<ServiceScope>(), Ok(scope));
            }
        }
    }
}
