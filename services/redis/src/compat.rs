//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `RedisService`"]
pub use crate::RedisService as Redis;

#[deprecated = "use `InProcessRedisClient`"]
pub type Collections = crate::InProcessRedisClient;
#[deprecated = "use `KeyWatcher`"]
pub type Changes = crate::KeyWatcher;

#[deprecated = "use `build_command`"]
pub fn words(words: &[&[u8]]) -> Vec<bytes::Bytes> {
    crate::build_command(words)
}

#[deprecated = "use `reply_to_problem`"]
pub fn refusal(reply: &crate::Reply) -> service_host::Problem {
    crate::reply_to_problem(reply)
}
