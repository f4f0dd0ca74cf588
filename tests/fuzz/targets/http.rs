//! Whatever a caller sends to the front end.
#![cfg_attr(feature = "libfuzzer", no_main)]

#[expect(dead_code, reason = "its samples are the seeds' business")]
#[path = "../../../kvserver/tests/hostile/http.rs"]
mod http;

use test_support::panics;

fuzz::target!(|input: &[u8]| drop(http::ask(input)));
