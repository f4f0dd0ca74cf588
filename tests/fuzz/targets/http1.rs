//! A message from anybody to the balancer and the web server.
#![no_main]

#[path = "../../../libs/http1/tests/hostile/messages.rs"]
mod messages;

libfuzzer_sys::fuzz_target!(|input: &[u8]| messages::read(input));
