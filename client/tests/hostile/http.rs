//! The client's real transport against a server that sends arbitrary bytes.

use crate::damage::damaged;
use crate::liar::{PROBLEM, VIEW};
use crate::memory::Bound;
use crate::panics;
use flotilla_client::{Client, Config};
use proptest::prelude::*;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpListener;
use tokio::runtime::Builder;

/// The HTTP client's fixed memory for buffers, and its memory per response byte.
const BOUND: Bound = Bound { own: 4 << 20, each: 256 };

/// Short, because the client retries an unparsable response until the deadline.
const DEADLINE: Duration = Duration::from_millis(40);

fn answer(head: &str, body: &[u8]) -> Vec<u8> {
    let head = format!("HTTP/1.1 {head}\r\ncontent-length: {}\r\n\r\n", body.len());
    [head.as_bytes(), body].concat()
}

fn samples() -> Vec<Vec<u8>> {
    let chunked = b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n5\r\nvalue\r\nffffffffffffffff\r\n";
    vec![
        answer("200 OK\r\nflotilla-epoch: 9\r\nflotilla-forwarded: 1", VIEW.as_bytes()),
        answer("429 Too Many Requests\r\nretry-after: 18446744073709551615", PROBLEM.as_bytes()),
        answer("200 OK\r\nflotilla-epoch: 18446744073709551616\r\nflotilla-forwarded: -1", b"{}"),
        chunked.to_vec(),
        b"HTTP/1.1 200 OK\r\ncontent-length: 18446744073709551615\r\n\r\n{".to_vec(),
        b"HTTP/1.1 302 Found\r\nlocation: http://127.0.0.1:1/\r\ncontent-length: 0\r\n\r\n".to_vec(),
    ]
}

/// Connects to a server that answers every connection with `said`, and reads a key if that succeeds. The caller checks the
/// result; nothing may panic.
fn talk(response: &[u8]) -> bool {
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime can be had");
    panics::none_in(|| runtime.block_on(converse(response)))
}

async fn converse(response: &[u8]) -> bool {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("loopback has a free port");
    let address = listener.local_addr().expect("a bound socket has an address").to_string();
    let serve = async {
        loop {
            let (mut stream, _) = listener.accept().await.expect("a listener accepts");
            let mut request = [0; 1 << 10];
            // The client may disconnect before the end of the response.
            if let Ok(1..) = stream.read(&mut request).await
                && stream.write_all(response).await.is_ok()
            {
                drop(stream.shutdown().await);
            }
        }
    };
    let use_it = async {
        let (seeds, deadline) = (vec![address], DEADLINE);
        let (attempt_timeout, connect_timeout) = (deadline, deadline);
        let config =
            Config { seeds, deadline, attempt_timeout, connect_timeout, seed: Some(1), ..Config::default() };
        let Ok(client) = Client::builder().config(config).connect().await else { return false };
        client.get("k").await.is_err()
    };
    tokio::select! {
        never = serve => never,
        connected = use_it => connected,
    }
}

/// The first sample is accepted as a view, although it is no valid reply for a key.
#[test]
fn the_right_view_is_taken() {
    let view = samples().swap_remove(0);
    assert!(BOUND.hold(&view, || talk(&view)));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 30, failure_persistence: None, ..ProptestConfig::default() })]

    /// The client gives up in time on a server that responds with arbitrary or corrupted bytes.
    #[test]
    fn damaged_responses(response in prop_oneof![
        1 => prop::collection::vec(any::<u8>(), 0..200),
        4 => damaged(samples()),
    ]) {
        BOUND.hold(&response, || talk(&response));
    }
}
