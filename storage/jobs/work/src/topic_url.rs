//! `topic://NAME`: how jobs name a topic of the partitioned log.
//!
//! Workers run outside the nodes, so they read through [`client::log`] and write through its inboxes, in the same transaction
//! as their progress. A job remembers a topic's id, because a later topic of the same name starts again at offset 0.

use client::log::{SPACE, Topic, inbox_prefix, undelivered_prefix};
use client::{Client, Code, Error, Range};
use serde::{Deserialize, Serialize};
use service_host::{Caller, Right};
use service_recipes::bad_request;
use std::collections::BTreeMap;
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

/// The entries that the nodes had set aside for a topic at some moment, so that a job does not take older ones for its own.
/// It holds the newest revision by partition, since each shard counts its own, and is normally empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UndeliveredRevisions(BTreeMap<String, u64>);

impl UndeliveredRevisions {
    /// Whether no entry was set aside.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    fn add(&mut self, key: &[u8], revision: u64) {
        // The tag in braces names the partition.
        let partition = key.split(|byte| *byte == b'}').next().unwrap_or_default();
        let newest = self.0.entry(String::from_utf8_lossy(partition).into_owned()).or_default();
        *newest = revision.max(*newest);
    }

    fn has_newer_than(&self, before: &Self) -> bool {
        self.0.iter().any(|(partition, newest)| before.0.get(partition) < Some(newest))
    }
}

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
        checked.map_err(service_host::client_rejection)?;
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

    /// Reads what [`await_delivery`](Self::await_delivery) compares with. A job stores it before it produces its first record.
    ///
    /// # Errors
    /// As any read.
    pub async fn read_undelivered(&self, client: &Client) -> Result<UndeliveredRevisions, Error> {
        let mut scan = client.space(SPACE).scan(Range::prefix(undelivered_prefix(&self.0)));
        let mut revisions = UndeliveredRevisions::default();
        while let Some(page) = scan.next_page().await? {
            page.records.iter().for_each(|entry| revisions.add(&entry.key, entry.revision.0));
        }
        Ok(revisions)
    }

    /// Waits until the nodes have moved what transactions have produced so far into `topic`, so that readers see it.
    ///
    /// # Errors
    /// As [`describe`](Self::describe): records for a topic that was deleted meanwhile have not arrived. A permanent error
    /// also if the nodes have set entries aside since `before`; an entry does not say who wrote it.
    pub async fn await_delivery(
        &self,
        client: &Client,
        topic: &Topic,
        before: &UndeliveredRevisions,
    ) -> Result<(), Error> {
        let inboxes = client.space(SPACE);
        for partition in 0..topic.partition_count() {
            let last = inboxes.last(inbox_prefix(&self.0, partition), None, 1).await?;
            let Some(last) = last.records.first() else { continue };
            while inboxes.get(&last.key).await?.is_some() {
                sleep(DELIVERY_POLL_INTERVAL).await;
            }
        }
        self.describe(client, Some(topic.id)).await?;
        if self.read_undelivered(client).await?.has_newer_than(before) {
            let prefix = undelivered_prefix(&self.0);
            return Err(bad_request(format!(
                "{self} refused records while the job wrote to it; they are kept under {prefix} in the space {SPACE}"
            )));
        }
        Ok(())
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

    /// Entries that were set aside before a job do not count, even if some are deleted; a later one in any partition does.
    #[test]
    fn only_new_undelivered_entries_count() {
        let revisions = |entries: &[(u32, u64)]| {
            let mut all = UndeliveredRevisions::default();
            for (partition, revision) in entries {
                all.add(format!("t/undelivered/{{t/{partition}}}/1-{revision}").as_bytes(), *revision);
            }
            all
        };
        let before = revisions(&[(0, 90), (0, 40), (1, 5)]);
        for (after, is_new) in [
            (&[][..], false),
            (&[(0, 90), (1, 5)], false),
            (&[(0, 40)], false),
            (&[(1, 6)], true),
            (&[(2, 1)], true),
        ] {
            assert_eq!(revisions(after).has_newer_than(&before), is_new, "{after:?}");
        }
    }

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
