//! Hostile bytes at the front end and the state machine: every request gets a fitting response, and invalid snapshot chunks
//! are rejected. Nothing panics, no response is an internal error, and memory use is bounded by the bytes received.

use damage::damaged;
use kvserver::fuzzing::{http, machine};
use memory::Bound;
use proptest::prelude::*;
use proptest::sample::select;
use test_support::{damage, memory, panics};

/// A front end's fixed memory for buffers and these responses, and its memory per request byte. A JSON batch costs most: one
/// operation in ten bytes.
const BOUND: Bound = Bound { own: 4 << 20, each: 64 };

/// The same for the machine, for each byte of a piece: a key of one byte is a key.
const MACHINE_BOUND: Bound = Bound { own: 1 << 20, each: 1 << 10 };

fn bounded(request: &[u8]) -> Vec<u8> {
    BOUND.hold(request, || panics::none_in(|| http::ask(request)))
}

/// Each sample is understood: only requests that conflict with the current state are rejected.
#[test]
fn samples_are_understood() {
    let mut refused = Vec::new();
    for sample in http::samples() {
        let response = bounded(&sample);
        let status =
            response.get(9..12).and_then(|digits| std::str::from_utf8(digits).ok()).unwrap_or_default();
        let line = sample.split(|byte| *byte == b'\r').next().unwrap_or_default();
        let line = String::from_utf8_lossy(line).into_owned();
        let is_foreign = line.contains("cursor=AAAA") && status == "400";
        if !["200", "201", "204", "304", "409", "412"].contains(&status) && !is_foreign {
            refused.push((line, String::from_utf8_lossy(&response).into_owned()));
        }
    }
    assert!(refused.is_empty(), "{refused:#?}");
}

/// Parts of requests, whole and broken, that are strung together below.
fn word() -> impl Strategy<Value = Vec<u8>> {
    let known = select(vec![
        "GET ",
        "PUT ",
        "POST ",
        "DELETE ",
        "HEAD ",
        "OPTIONS ",
        "/v1/kv/",
        "/v1/kv?",
        "/v1/batch",
        "/v1/cluster/",
        "nodes",
        "groups",
        "shards",
        "moves",
        "/",
        "?",
        "&",
        "=",
        "prefix",
        "cursor",
        "limit",
        "timeout",
        "%ff",
        "%",
        "%zz",
        "+",
        "18446744073709551616",
        "-1",
        "0",
        "\"1\"",
        "*",
        ", ",
        " HTTP/1.1\r\n",
        " HTTP/1.0\r\n",
        "\r\n",
        "\r\n\r\n",
        "host: h\r\n",
        "content-length: ",
        "transfer-encoding: chunked\r\n",
        "expect: 100-continue\r\n",
        "connection: close\r\n",
        "if-match: ",
        "if-none-match: ",
        "idempotency-key: ",
        "content-type: ",
        "application/json",
        "application/vnd.flotilla.batch",
        "{\"operations\":[",
        "{\"op\":\"put\",\"key\":\"",
        "\\ud800",
        "\",\"b64\":true}",
        "]}",
        "{",
        "[",
        "1e999",
        "null",
        "ffffffff\r\n",
    ]);
    prop_oneof![
        6 => known.prop_map(|word| word.as_bytes().to_vec()),
        1 => prop::collection::vec(any::<u8>(), 0..20),
    ]
}

/// A state machine stops at a chunk from a later build rather than diverge from other replicas, so this harness does not
/// apply such commands.
#[test]
fn later_pieces_are_not_carried_out() {
    machine::apply(&machine::import_piece(&[u8::MAX]));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, failure_persistence: None, ..ProptestConfig::default() })]

    /// Arbitrary bytes get a response or are ignored.
    #[test]
    fn arbitrary_bytes(input in prop::collection::vec(any::<u8>(), 0..300)) {
        bounded(&input);
    }

    /// So is whatever is made of a request's parts.
    #[test]
    fn arbitrary_words(words in prop::collection::vec(word(), 0..30)) {
        bounded(&words.concat());
    }

    /// And requests in which bytes were replaced, which break off or go on, and on which others follow.
    #[test]
    fn damaged_requests(request in damaged(http::samples()), next in select(http::samples())) {
        bounded(&[request, next].concat());
    }

    /// And bodies of JSON that say anything.
    #[test]
    fn arbitrary_json(
        path in select(vec!["/v1/batch", "/v1/cluster/groups", "/v1/cluster/moves", "/v1/cluster/nodes"]),
        body in prop::collection::vec(word(), 0..20),
    ) {
        let body = body.concat();
        let head = format!(
            "POST {path} HTTP/1.1\r\nhost: h\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        bounded(&[head.as_bytes(), &body].concat());
    }

    /// A state machine loads or rejects a corrupted chunk, within the memory bound for its size.
    #[test]
    fn damaged_pieces(piece in damaged(machine::pieces())) {
        MACHINE_BOUND.hold(&piece, || machine::load(&piece));
    }

    /// And carries out what is left of a damaged command.
    #[test]
    fn damaged_commands(command in damaged(machine::commands())) {
        machine::apply(&command);
    }
}
