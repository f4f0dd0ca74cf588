//! A topic's id as Kafka's UUID. It is the UUID's upper half, because Kafka reserves small UUIDs.

use service_partitions::{Error, Log, Topic};
use std::sync::Arc;

/// The UUID of a request that names its topic instead.
pub(crate) const NO_TOPIC_UUID: u128 = 0;

pub(crate) fn topic_uuid(topic: &Topic) -> u128 {
    uuid_of_id(topic.id)
}

pub(crate) fn uuid_of_id(id: u64) -> u128 {
    u128::from(id) << 64
}

/// The topics with these UUIDs, in order, as they were at most a second ago. The caller checks permissions.
pub(crate) async fn find_topics_by_uuid(log: &Log, uuids: &[u128]) -> Result<Vec<Option<Arc<Topic>>>, Error> {
    let ids: Vec<u64> = uuids.iter().copied().filter_map(id_of_uuid).collect();
    let mut topics = log.topics_by_id(&ids).await?.into_iter();
    Ok(uuids.iter().map(|uuid| id_of_uuid(*uuid).and_then(|_| topics.next()?)).collect())
}

/// `None` for a UUID that no topic can have.
pub(crate) fn id_of_uuid(uuid: u128) -> Option<u64> {
    (uuid != NO_TOPIC_UUID && uuid as u64 == 0).then_some((uuid >> 64) as u64)
}
