//! Every kind of message between nodes and clients.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[expect(dead_code, reason = "its samples are the seeds' business")]
#[path = "../../../libs/proto/tests/hostile/messages.rs"]
mod messages;

fuzz::target!(messages::read);
