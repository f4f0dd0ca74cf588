//! `topic://NAME`: how jobs name a topic of the partitioned log.
//!
//! Workers run outside the nodes, so they read through [`client::log`] and write through its inboxes, in the same transaction
//! as their progress. A job remembers a topic's id, because a later topic of the same name starts again at offset 0.

use client::log::{SPACE, Topic, inbox_prefix};
use client::{Client, Code, Error};
use service_host::{Caller, Right};
use service_recipes::bad_request;
use std::fmt;
use std::time::Duration;
use tokio::time::sleep;

/// The length of the longest name of a topic.
const NAME_BYTES_MAX: usize = 249;

/// How often an inbox is checked while its records are delivered.
const DELIVERY_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A topic of the partitioned log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TopicUrl(String);

impl TopicUrl {
    /// The start of every such URL.
    pub const SCHEME: &str = "topic://";

    /// Parses `text`; `None` if it does not start with [`SCHEME`](Self::SCHEME).
    ///
    /// # Errors
    /// The text has the scheme, but no topic's name follows.
    pub fn parse(text: &str) -> Result<Option<Self>, String> {
        let Some(name) = text.strip_prefix(Self::SCHEME) else { return Ok(None) };
        // An HTTP client would resolve the dots as a path.
        if ["", ".", ".."].contains(&name) || name.len() > NAME_BYTES_MAX || name.contains('*') {
            return Err(format!("expected topic://NAME, with the name of one topic: {text}"));
        }
        Ok(Some(Self(name.to_owned())))
    }

    /// The topic's name.
    pub fn name(&self) -> &str {
        &self.0
    }

    /// Describes the topic for a job's submission. Workers use their own token, so without the check of `submitter` a job
    /// would lend it to anybody. On the command line `client` has the submitter's token, and the node checks it.
    ///
    /// # Errors
    /// As [`describe`](Self::describe), and [`Error::Rejected`] with the missing right.
    pub async fn describe_for(
        &self,
        client: &Client,
        submitter: &Caller,
        right: Right,
    ) -> Result<Topic, Error> {
        let checked = submitter.may_access_topic(right, &self.0);
        checked.map_err(|error| Error::Rejected { code: error.code, message: error.message })?;
        self.describe(client, None).await
    }

    /// Describes the topic, which must have the id `known_id` if that is given.
    ///
    /// # Errors
    /// A [permanent](crate::is_permanent) error if the topic is missing or has another id; otherwise as any read.
    pub async fn describe(&self, client: &Client, known_id: Option<u64>) -> Result<Topic, Error> {
        match (client.describe_topic(&self.0).await, known_id) {
            (Ok(topic), Some(id)) if topic.id != id => {
                Err(bad_request(format!("{self} was deleted and created again after the job began")))
            }
            (Err(Error::Rejected { code: Code::NotFound, message }), _) => {
                Err(bad_request(format!("cannot use {self}: {message}")))
            }
            (described, _) => described,
        }
    }

    /// Waits until the nodes have moved what transactions have produced so far into `topic`, so that readers see it.
    ///
    /// # Errors
    /// As [`describe`](Self::describe): records for a topic that was deleted meanwhile have not arrived.
    pub async fn await_delivery(&self, client: &Client, topic: &Topic) -> Result<(), Error> {
        let inboxes = client.space(SPACE);
        for partition in 0..topic.partition_count() {
            let last = inboxes.last(inbox_prefix(&self.0, partition), None, 1).await?;
            let Some(last) = last.records.first() else { continue };
            while inboxes.get(&last.key).await?.is_some() {
                sleep(DELIVERY_POLL_INTERVAL).await;
            }
        }
        self.describe(client, Some(topic.id)).await.map(drop)
    }
}

impl fmt::Display for TopicUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", Self::SCHEME, self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other text is left alone, and the scheme needs the name of one topic.
    #[test]
    fn one_name_follows_the_scheme() {
        assert_eq!(TopicUrl::parse("orders"), Ok(None));
        assert_eq!(TopicUrl::parse("topic://orders.eu").unwrap().unwrap().name(), "orders.eu");
        for bad in ["topic://", "topic://..", "topic://orders.*"] {
            assert!(TopicUrl::parse(bad).is_err(), "{bad}");
        }
    }
}
