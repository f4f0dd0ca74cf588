//! What a request names: a topic, a pattern, or one partition of a topic, as in `orders/2`.

use crate::permission::TopicAction;
use crate::setting::{is_pattern, validate_topic_name};
use service_host::{Caller, Problem};

/// A topic or one of its partitions, and the caller who asks for it.
#[derive(Clone, Debug)]
pub(crate) struct TopicAddress {
    /// A topic or a pattern.
    pub(crate) topic: String,
    pub(crate) partition: Option<u32>,
    pub(crate) caller: Caller,
}

impl TopicAddress {
    /// Parses and validates a name, and checks that the caller may do `action` there.
    pub(crate) fn parse(name: &str, action: TopicAction, caller: &Caller) -> Result<Self, Problem> {
        // Each partition has one spelling, because a connection finds its subscriptions by their names.
        let split = name.split_once('/').and_then(|(topic, text)| {
            let index = text.parse::<u32>().ok().filter(|index| index.to_string() == text)?;
            (!is_pattern(topic)).then_some((topic, Some(index)))
        });
        let (topic, partition) = split.unwrap_or((name, None));
        validate_topic_name(topic, action.takes_patterns())?;
        action.authorize(caller, topic)?;
        Ok(Self { topic: topic.to_owned(), partition, caller: caller.clone() })
    }

    pub(crate) fn with_partition(&self, index: u32) -> Self {
        Self { partition: Some(index), ..self.clone() }
    }

    /// The partition that this address means in a topic of `count` partitions. Only a topic with one needs no choice.
    pub(crate) fn select_partition(&self, count: u32) -> Result<u32, Problem> {
        let (topic, last) = (&self.topic, count.saturating_sub(1));
        match self.partition {
            None if count == 1 => Ok(0),
            None => Err(Problem::bad_request(format!(
                "each partition numbers its own messages, so names, groups, acknowledgements and Last-Event-ID need one of them: \
                 {topic}/0 to {topic}/{last}"
            ))),
            Some(index) if index < count => Ok(index),
            Some(index) => {
                Err(Problem::bad_request(format!("the last partition of {topic} is {last}, not {index}")))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(name: &str) -> Result<TopicAddress, Problem> {
        TopicAddress::parse(name, TopicAction::Subscribe, &Caller::Anybody)
    }

    /// A slash and a plain number choose a partition; a topic with several needs that choice.
    #[test]
    fn a_suffix_chooses_a_partition() {
        let (whole, second) = (parse("a.b").unwrap(), parse("a.b/2").unwrap());
        assert_eq!((second.topic.as_str(), second.select_partition(3)), ("a.b", Ok(2)));
        assert_eq!(whole.select_partition(1), Ok(0));
        assert!(whole.select_partition(2).is_err() && second.select_partition(2).is_err());
        for name in ["a/", "/1", "a/02", "a/+2", "a/-1", "a/b", "a/1/2", "a.*/1", "a/4294967296"] {
            assert!(parse(name).is_err(), "{name}");
        }
    }
}
