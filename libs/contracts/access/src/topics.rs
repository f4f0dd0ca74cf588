//! Which topics of the partitioned log a caller may reach. Every interface to the log asks here, after it has checked its
//! own service.
//!
//! The scope `--keys topics/orders` reaches the topics whose names start with `orders`, and `--keys topics/orders/` only
//! that one. Both also cover the inboxes of those topics in the space `flotilla-topics`. A token without such a scope
//! reaches all topics if it covers all keys or a service for topics, and none otherwise.

use crate::caller::Caller;
use crate::forbidden_message::display_key;
use crate::grant::TOPICS_SCOPE;
use crate::resource_scope::TOPICS;
use crate::scoped_resource::ScopedResource;
use crate::token_role::ResourceAction;
use crate::topic_scope::prefix_reaches;
use proto::{Error, Right};

/// How a topic scope begins that names consumer groups, as in `--keys 'topics/@offsets/{billing}/'`.
pub(crate) const OFFSETS_SCOPE_PREFIX: &str = "@offsets/";

impl Caller {
    /// Whether the caller has a scope for consumer groups that covers the offsets with this key prefix. One for all keys or all
    /// topics does not count.
    pub fn has_offsets_scope(&self, offsets_prefix: &str) -> bool {
        let covers =
            |scope: &str| scope.starts_with(OFFSETS_SCOPE_PREFIX) && offsets_prefix.starts_with(scope);
        matches!(self, Self::Holder(holder) if holder.limits.prefixes_in(TOPICS_SCOPE).any(covers))
    }

    /// Checks that the caller has the right `needs` for a topic. The empty name means all topics.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_access_topic(&self, needs: Right, name: &str) -> Result<(), Error> {
        self.check_topic(needs.into(), name)
    }

    /// Checks that the caller may add records to a topic, and create it with the default settings for that. Where a record
    /// replaces an older one, the caller needs [`Right::Write`] instead.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_append_to_topic(&self, name: &str) -> Result<(), Error> {
        self.check_topic(ResourceAction::Append, name)
    }

    /// Checks that the caller may create a topic with any settings.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_create_topic(&self, name: &str) -> Result<(), Error> {
        self.check_topic(ResourceAction::Create, name)
    }

    /// Checks that the caller may read a topic or add to it, and may therefore know its name and partitions.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_see_topic(&self, name: &str) -> Result<(), Error> {
        self.check_topic(ResourceAction::See, name)
    }

    /// Checks that the caller has the right `needs` for the live messages of a topic. Only scopes tell those from its records.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_access_channel(&self, needs: Right, name: &str) -> Result<(), Error> {
        self.check_messages(needs.into(), ScopedResource::Channel(name), name)
    }

    /// Checks that the caller may send a live message to a topic.
    ///
    /// # Errors
    /// As [`may`](Self::may).
    pub fn may_publish_to_channel(&self, name: &str) -> Result<(), Error> {
        self.check_messages(ResourceAction::Append, ScopedResource::Channel(name), name)
    }

    fn check_topic(&self, action: ResourceAction, name: &str) -> Result<(), Error> {
        self.check_messages(action, ScopedResource::Topic(name), name)
    }

    fn check_messages(
        &self,
        action: ResourceAction,
        resource: ScopedResource<'_>,
        name: &str,
    ) -> Result<(), Error> {
        let verb = match action {
            ResourceAction::See => "see",
            ResourceAction::Read => "read",
            ResourceAction::Create => "create",
            ResourceAction::Append | ResourceAction::Write => "write to",
            ResourceAction::Administer => "administer",
        };
        TOPICS.check(
            self,
            action,
            resource,
            |prefix| prefix_reaches(prefix, name.as_bytes()),
            || format!("{verb} the topic {}", display_key(name.as_bytes())),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource_scope::holder;
    use crate::{PermissionTarget, Role};

    /// A token with topic scopes reaches only those, whatever services it covers.
    #[test]
    fn scopes_limit_topics() {
        let caller = holder(Role::Write, &["topics/app.", "topics/orders/"], &["kafka"]);
        let names = ["app.a", "orders", "app", "orders2", "order", ""];
        let reaches = names.map(|name| caller.may_access_topic(Right::Write, name).is_ok());
        assert_eq!(reaches, [true, true, false, false, false, false]);
    }

    /// Without a topic scope, a token reaches all topics or none; its role still applies.
    #[test]
    fn other_tokens_reach_all_topics_or_none() {
        for (keys, services, is_allowed) in [
            (&[][..], &[][..], true),
            (&["topics"], &[], true),
            (&["app"], &["kafka"], true),
            (&["files"], &["s3"], false),
        ] {
            let caller = holder(Role::Read, keys, services);
            assert_eq!(
                caller.may_access_topic(Right::Read, "t").is_ok(),
                is_allowed,
                "{keys:?} {services:?}"
            );
            assert!(caller.may_access_topic(Right::Write, "t").is_err());
        }
    }

    /// A topic scope covers the inboxes and offsets that it names, and still the keys of a user's space called `topics`.
    #[test]
    fn scopes_cover_inboxes_and_offsets() {
        let caller = holder(Role::Write, &["topics/orders/", "topics/@offsets/{billing}/"], &[]);
        for (space, key, is_allowed) in [
            ("flotilla-topics", "orders/inbox/{orders/0}/1", true),
            ("flotilla-topics", "@offsets/{billing}/orders/0", true),
            ("flotilla-topics", "orders2/inbox/{orders2/0}/1", false),
            ("flotilla-topics", "@offsets/{audit}/orders/0", false),
            ("topics", "orders/1", true),
            ("default", "orders/1", false),
        ] {
            let checked = caller.may(Right::Write, PermissionTarget::Key(space, key.as_bytes()));
            assert_eq!(checked.is_ok(), is_allowed, "{space} {key}");
        }
        assert!(caller.may(Right::Write, PermissionTarget::SomeKeys("flotilla-topics")).is_ok());
    }

    /// Only admins and nodes write to the spaces behind topics.
    #[test]
    fn the_spaces_of_the_log_are_protected() {
        for space in ["flotilla-log", "flotilla-kafka"] {
            assert!(
                holder(Role::Write, &[], &[]).may(Right::Write, PermissionTarget::SomeKeys(space)).is_err()
            );
        }
    }
}
