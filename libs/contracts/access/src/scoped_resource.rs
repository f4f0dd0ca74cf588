//! Decides whether a token's scopes allow an action on a resource. Every check of such a token ends here, in every protocol.
//!
//! Scopes only add up: none limits another, and what none covers is refused.

use crate::grant::TOPIC_KEYS_SPACE;
use crate::service_scope::{CHANNELS, CONSUL, FILES, KEYS, REGISTRY, ServiceScope, TOPICS};
use crate::token_role::ResourceAction;

/// The most scopes that a refusal lists.
const LISTED_SCOPES_MAX: usize = 10;

/// What a request of a token with scopes concerns.
#[derive(Clone, Copy)]
pub(crate) enum ScopedResource<'a> {
    /// The keys with a prefix in a space.
    Keys(&'a str, &'a [u8]),
    /// Some keys of a space, or of any.
    SomeKeys(Option<&'a str>),
    KeyAnywhere(&'a [u8]),
    /// The files with a prefix in a bucket.
    Files(&'a str, &'a str),
    SomeFiles(&'a str),
    Topic(&'a str),
    ConsumerGroup(&'a str),
    Channel(&'a str),
    /// A service's name in the registry.
    Registration(&'a str),
    /// Some of what a service serves.
    Endpoint(&'a str),
    /// All resources of a scope's service.
    Whole(&'a str),
}

impl ScopedResource<'_> {
    pub(crate) fn is_allowed(self, token: &str, scopes: &[ServiceScope], action: ResourceAction) -> bool {
        scopes.iter().any(|scope| scope.role().allows(action) && self.is_in(scope, token))
    }

    /// Checks the `scopes` of the token called `token`, and returns the reason for a refusal.
    pub(crate) fn check(
        self,
        token: &str,
        scopes: &[ServiceScope],
        action: ResourceAction,
    ) -> Result<(), String> {
        if self.is_allowed(token, scopes, action) {
            return Ok(());
        }
        if action == ResourceAction::Administer {
            return Err("that needs the role admin".to_owned());
        }
        let service = self.service();
        let related =
            Vec::from_iter(scopes.iter().filter(|it| it.service() == service || it.opens(service)).cloned());
        Err(match self {
            _ if related.is_empty() => format!("it has no scope for {service}"),
            Self::ConsumerGroup(_) => format!("use a group whose name begins with \"{token}.\""),
            _ => describe_scopes(&related),
        })
    }

    fn service(&self) -> &str {
        match self {
            Self::Keys(..) | Self::SomeKeys(_) | Self::KeyAnywhere(_) => KEYS,
            Self::Files(..) | Self::SomeFiles(_) => FILES,
            Self::Topic(_) | Self::ConsumerGroup(_) => TOPICS,
            Self::Channel(_) => CHANNELS,
            Self::Registration(_) => REGISTRY,
            Self::Endpoint(name) | Self::Whole(name) => name,
        }
    }

    fn is_in(self, scope: &ServiceScope, token: &str) -> bool {
        match (scope.service(), self) {
            (KEYS, Self::Keys(space, key)) => {
                scope.prefix_in(space).is_some_and(|it| key.starts_with(it.as_bytes()))
            }
            (KEYS, Self::SomeKeys(space)) => space.is_none_or(|space| scope.prefix_in(space).is_some()),
            (KEYS, Self::KeyAnywhere(key)) => key.starts_with(scope.key_prefix().as_bytes()),
            (FILES, Self::Files(bucket, key)) => {
                scope.prefix_in(bucket).is_some_and(|it| key.starts_with(it))
            }
            (FILES, Self::SomeFiles(bucket)) => scope.prefix_in(bucket).is_some(),
            (TOPICS, Self::Topic(name))
            | (CHANNELS, Self::Channel(name))
            | (REGISTRY | CONSUL, Self::Registration(name)) => scope.covers(name),
            (TOPICS, Self::ConsumerGroup(group)) => covers_group(scope, token, group),
            (TOPICS, Self::SomeKeys(Some(TOPIC_KEYS_SPACE))) => !scope.role().is_add_only(),
            (TOPICS, Self::Keys(TOPIC_KEYS_SPACE, key)) => {
                !scope.role().is_add_only() && covers_topic_key(scope, token, &String::from_utf8_lossy(key))
            }
            (_, Self::Endpoint(name)) => scope.opens(name),
            (service, Self::Whole(name)) => service == name && scope.covers(""),
            _ => false,
        }
    }
}

/// Why a token with these scopes is refused.
pub(crate) fn describe_scopes(scopes: &[ServiceScope]) -> String {
    let listed =
        Vec::from_iter(scopes.iter().take(LISTED_SCOPES_MAX).map(|scope| format!("--scope {scope}")));
    let more = if scopes.len() > LISTED_SCOPES_MAX { " …" } else { "" };
    format!("it is limited to {}{more}", listed.join(" "))
}

/// A reader of another application's topics must stay out of that application's groups, so it has only those named after its token.
/// No token's name has a dot.
fn covers_group(scope: &ServiceScope, token: &str, group: &str) -> bool {
    group.split('.').next() == Some(token)
        || (scope.role().allows(ResourceAction::Write) && scope.covers(group))
}

/// Whether a scope for topics covers the inbox entries, `TOPIC/…`, or offsets, `@offsets/{GROUP}/TOPIC/…`, that begin with `key`.
fn covers_topic_key(scope: &ServiceScope, token: &str, key: &str) -> bool {
    let covers_topic = |key: &str| scope.covers(key.split_once('/').map_or("", |(topic, _)| topic));
    match key.strip_prefix("@offsets/{").and_then(|rest| rest.split_once("}/")) {
        Some((group, rest)) => covers_group(scope, token, group) && covers_topic(rest),
        None => covers_topic(key),
    }
}
