//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `BusService`"]
pub use crate::BusService as Messages;
#[deprecated = "use `OverflowPolicy`"]
pub use crate::OverflowPolicy as Policy;
#[deprecated = "use `SubscriberEvent`"]
pub use crate::SubscriberEvent as Heard;
#[deprecated = "use `TopicFilter`"]
pub use crate::TopicFilter as Interest;

#[deprecated = "use `QueueLimits`"]
pub type Bounds = crate::QueueLimits;
#[deprecated = "use `Subscriber`"]
pub type Ear = crate::Subscriber;

#[deprecated = "use `close_websocket`"]
pub async fn part(
    socket: axum::extract::ws::WebSocket,
    last_frame: Option<Result<axum::extract::ws::Message, axum::Error>>,
) {
    crate::close_websocket(socket, last_frame).await
}

#[deprecated = "use `is_internal_topic`"]
pub fn is_own(topic: &[u8]) -> bool {
    crate::is_internal_topic(topic)
}

#[deprecated = "use `is_private_topic`"]
pub fn is_closed(name: &[u8]) -> bool {
    crate::is_private_topic(name)
}
