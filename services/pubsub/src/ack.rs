//! Acknowledgements. They may arrive late, twice and at any node, and none of them undoes another.

use crate::log::{
    execute_array, format_stream_id, log_key, parse_entries, read_extent, xrange_after_command,
};
use crate::request::SubscribeRequest;
use crate::topics::TopicBroker;
use service_host::Problem;
use service_redis::{Reply, build_command, reply_to_problem};

/// `KEYS`: the subscribers' positions. `ARGV`: a subscriber and a number. Raises the position to that number.
const ADVANCE_SCRIPT: &str = "
local position = tonumber(redis.call('hget', KEYS[1], ARGV[1]) or -1)
if position < tonumber(ARGV[2]) then redis.call('hset', KEYS[1], ARGV[1], ARGV[2]) end";

/// Records that a subscriber is done with a message and all before it; in a group, with that one only.
pub(crate) async fn acknowledge(
    topics: &TopicBroker,
    wanted: &SubscribeRequest,
    number: u64,
) -> Result<(), Problem> {
    let topic = &wanted.name;
    let command = match (&wanted.group, &wanted.subscriber) {
        (Some(group), _) => build_command(&[
            b"xack",
            log_key(topic).as_bytes(),
            group.as_bytes(),
            format_stream_id(number).as_bytes(),
        ]),
        (None, Some(subscriber)) => {
            let (places, number) =
                (positions_key(topic), cap_at_last_message(topics, topic, number).await?.to_string());
            build_command(&[
                b"eval",
                ADVANCE_SCRIPT.as_bytes(),
                b"1",
                places.as_bytes(),
                subscriber.as_bytes(),
                number.as_bytes(),
            ])
        }
        (None, None) => {
            return Err(Problem::bad_request(
                "a subscriber without a name or group has nothing to acknowledge",
            ));
        }
    };
    execute_array(&topics.data, [command]).await.map(drop)
}

/// The highest number that a named subscriber has acknowledged.
pub(crate) async fn acked_position(
    topics: &TopicBroker,
    topic: &str,
    subscriber: &str,
) -> Result<Option<u64>, Problem> {
    match topics.data.call([b"hget", positions_key(topic).as_bytes(), subscriber.as_bytes()]).await {
        Reply::Bulk(place) => Ok(String::from_utf8_lossy(&place).parse().ok()),
        Reply::Nothing => Ok(None),
        refused => Err(reply_to_problem(&refused)),
    }
}

/// Caps `number` at the last message. A position never moves back, so one beyond the end would skip future messages for good.
async fn cap_at_last_message(topics: &TopicBroker, topic: &str, number: u64) -> Result<u64, Problem> {
    let [found] =
        execute_array(&topics.data, [xrange_after_command(topic, number.saturating_sub(1), 1)]).await?;
    match parse_entries(found)?.is_empty() {
        true => Ok(number.min(read_extent(&topics.data, topic).await?.last)),
        false => Ok(number),
    }
}

/// The key that holds the named subscribers' positions.
fn positions_key(topic: &str) -> String {
    format!("places:{{{topic}}}")
}
