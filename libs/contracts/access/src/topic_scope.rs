//! A token's topic scopes as a value, for filtering live messages and for Redis' channels, whose names are any bytes.

use crate::caller::Caller;
use crate::grant::TOPICS_SCOPE;
use std::sync::Arc;

/// The topics to which a token's `--keys topics/…` limit it; by default all. It says nothing about roles or services.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct TopicScope {
    prefixes: Option<Arc<[String]>>,
}

impl TopicScope {
    /// Whether some topics are outside it.
    pub fn is_limited(&self) -> bool {
        self.prefixes.is_some()
    }

    /// Whether it includes a topic.
    pub fn contains(&self, topic: &[u8]) -> bool {
        self.prefixes.as_ref().is_none_or(|all| all.iter().any(|prefix| prefix_reaches(prefix, topic)))
    }
}

impl Caller {
    /// The caller's topic scopes. Check its permission for the service first.
    pub fn topic_scope(&self) -> TopicScope {
        let prefixes = match self {
            Self::Nobody => Some(Arc::default()),
            Self::Holder(holder) if !holder.limits.covers_key_prefix(TOPICS_SCOPE, b"") => {
                let prefixes: Vec<_> = holder.limits.prefixes_in(TOPICS_SCOPE).map(str::to_owned).collect();
                (!prefixes.is_empty()).then(|| prefixes.into())
            }
            Self::Holder(_) | Self::Anybody => None,
        };
        TopicScope { prefixes }
    }
}

/// Whether `--keys topics/PREFIX` reaches a topic. This is the rule of every interface.
pub(crate) fn prefix_reaches(prefix: &str, topic: &[u8]) -> bool {
    topic.starts_with(prefix.as_bytes())
        || prefix.strip_suffix('/').is_some_and(|name| name.as_bytes() == topic)
}

#[cfg(test)]
mod tests {
    use crate::Role;
    use crate::resource_scope::holder;

    /// Only topic scopes limit a token's channels, and a scope for all keys or all topics lifts them.
    #[test]
    fn only_topic_scopes_limit_channels() {
        let scope = |keys: &[&str]| holder(Role::Write, keys, &["redis"]).topic_scope();
        let names: [&[u8]; 4] = [b"shop.\xff", b"bills", b"bills2", b""];
        assert_eq!(
            names.map(|name| scope(&["topics/shop.", "topics/bills/"]).contains(name)),
            [true, true, false, false]
        );
        for keys in [&[][..], &["app"], &["topics"], &["*", "topics/shop."]] {
            assert!(!scope(keys).is_limited(), "{keys:?}");
        }
    }
}
