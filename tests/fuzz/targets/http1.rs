//! A message from anybody to the balancer and the web server.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[path = "../../../libs/http1/tests/hostile/messages.rs"]
mod messages;

fuzz::target!(messages::read);
