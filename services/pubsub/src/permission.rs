//! What a token may do on a topic, be it live or persistent. Every transport asks here, by parsing a topic's address.
//! A token with scopes needs one for the channel, and one for the topic too wherever records are stored or read.

use crate::setting::{is_pattern, pattern_prefix};
use access::PermissionTarget;
use proto::Error;
use service_host::{Caller, Right};

const SERVICE: PermissionTarget<'_> = PermissionTarget::Service("pubsub");

/// A request's inbox is this prefix and a random number in hexadecimal.
const INBOX_PREFIX: &str = "_inbox.";
const INBOX_DIGITS: usize = 16;

/// What a request does with a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TopicAction {
    /// Receives messages. Any pattern is allowed, and matches only the token's topics.
    Subscribe,
    /// Takes messages from a group's other members, or stores an acknowledgement.
    Consume,
    /// Adds a message.
    Publish,
    /// Replaces the retained message.
    Retain,
    /// Replaces or removes the setting.
    Configure,
}

impl TopicAction {
    pub(crate) fn takes_patterns(self) -> bool {
        !matches!(self, Self::Publish | Self::Retain)
    }

    pub(crate) fn authorize(self, caller: &Caller, name: &str) -> Result<(), Error> {
        match self {
            Self::Subscribe if is_pattern(name) => caller.may(Right::Read, SERVICE),
            Self::Subscribe => caller.may_access_channel(Right::Read, name),
            // Only the receivers of a request know its inbox, and they may answer whatever their scope.
            Self::Publish if is_request_inbox(name) => Ok(()),
            Self::Publish => caller.may_publish_to_channel(name),
            // A pattern needs the permission for all topics that it may cover.
            Self::Consume | Self::Retain | Self::Configure => {
                [name].into_iter().chain(pattern_prefix(name)).try_for_each(|name| {
                    caller.may_access_channel(Right::Write, name)?;
                    if self == Self::Configure { caller.may_access_topic(Right::Write, name) } else { Ok(()) }
                })
            }
        }
    }
}

/// The caller's right to the service as a whole.
pub(crate) fn service_right(caller: &Caller) -> Right {
    if caller.may(Right::Write, SERVICE).is_ok() { Right::Write } else { Right::Read }
}

/// A topic for the replies to one request, which nobody can guess.
pub(crate) fn new_request_inbox() -> String {
    format!("{INBOX_PREFIX}{:0INBOX_DIGITS$x}", rand::random::<u64>())
}

fn is_request_inbox(name: &str) -> bool {
    name.strip_prefix(INBOX_PREFIX)
        .is_some_and(|id| id.len() == INBOX_DIGITS && id.bytes().all(|digit| digit.is_ascii_hexdigit()))
}
