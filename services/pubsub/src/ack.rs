//! Acknowledgements. They may arrive late, twice and at any node, and none of them undoes another.

use crate::log::{entries, execute_array, extent, id_of, log_of, read_after};
use crate::request::Wanted;
use crate::topics::Topics;
use service_host::Problem;
use service_redis::{Reply, refusal, words};

/// `KEYS`: the subscribers' positions. `ARGV`: a subscriber and a number. Raises the position to that number.
const ADVANCE_SCRIPT: &str = "
local position = tonumber(redis.call('hget', KEYS[1], ARGV[1]) or -1)
if position < tonumber(ARGV[2]) then redis.call('hset', KEYS[1], ARGV[1], ARGV[2]) end";

/// Records that a subscriber is done with a message and all before it; in a group, with that one only.
pub(crate) async fn acknowledge(topics: &Topics, wanted: &Wanted, number: u64) -> Result<(), Problem> {
    let topic = &wanted.name;
    let command = match (&wanted.group, &wanted.subscriber) {
        (Some(group), _) => {
            words(&[b"xack", log_of(topic).as_bytes(), group.as_bytes(), id_of(number).as_bytes()])
        }
        (None, Some(subscriber)) => {
            let (places, number) = (places_of(topic), cap(topics, topic, number).await?.to_string());
            words(&[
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
pub(crate) async fn position(topics: &Topics, topic: &str, subscriber: &str) -> Result<Option<u64>, Problem> {
    match topics.data.call([b"hget", places_of(topic).as_bytes(), subscriber.as_bytes()]).await {
        Reply::Bulk(place) => Ok(String::from_utf8_lossy(&place).parse().ok()),
        Reply::Nothing => Ok(None),
        refused => Err(refusal(&refused)),
    }
}

/// Caps `number` at the last message. A position never moves back, so one beyond the end would skip future messages for good.
async fn cap(topics: &Topics, topic: &str, number: u64) -> Result<u64, Problem> {
    let [found] = execute_array(&topics.data, [read_after(topic, number.saturating_sub(1), 1)]).await?;
    match entries(found)?.is_empty() {
        true => Ok(number.min(extent(&topics.data, topic).await?.last)),
        false => Ok(number),
    }
}

/// The key that holds the named subscribers' positions.
fn places_of(topic: &str) -> String {
    format!("places:{{{topic}}}")
}
