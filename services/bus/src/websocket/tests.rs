//! A socket against recorded input.

use super::*;
use proptest::prelude::*;
use service_host::{MemoryClass, RequestMemory};
use tungstenite::protocol::{Role, WebSocket};

fn frame(first_byte: u8, payload: &[u8]) -> Vec<u8> {
    let masked = payload.iter().zip([1, 2, 3, 4].into_iter().cycle()).map(|(byte, mask)| byte ^ mask);
    let [high, low] = u16::try_from(payload.len()).unwrap().to_be_bytes();
    [first_byte, 0xfe, high, low, 1, 2, 3, 4].into_iter().chain(masked).collect()
}

/// Feeds a socket `input` in pieces of `step` bytes. Returns its messages, or whether their refusals are retryable, and its end.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn receive_all(
    memory: &RequestMemory,
    input: &[u8],
    step: usize,
) -> (Vec<Result<Vec<u8>, bool>>, WebSocketEnd) {
    let ((mut client, server), input) = (tokio::io::duplex(step), input.to_vec());
    tokio::spawn(async move { client.write_all(&input).await });
    let (stream, account) =
        (tokio::io::join(server, tokio::io::sink()), memory.account("test", MemoryClass::Write));
    let (mut socket, mut all) =
        (ClientWebSocket::new(stream, BudgetHolder::default(), &account, 50_000), Vec::new());
    loop {
        match socket.receive().await {
            Ok(message) => all.push(message.content.map_err(|error| error.is_retryable())),
            Err(end) => return (all, end),
        }
    }
}

/// A message without memory is refused as retryable, and the small one behind it arrives.
#[test]
fn a_message_without_memory_is_skipped() {
    let (memory, large) = (RequestMemory::with_capacity(1 << 20), vec![b'a'; 40_000]);
    let input = [frame(0x81, &large), frame(0x81, b"b")].concat();
    assert_eq!(receive_all(&memory, &input, 999).0, [Ok(large), Ok(b"b".to_vec())]);
    let others = memory.account("others", MemoryClass::Write);
    let _all = others.try_reserve(others.bytes_max()).unwrap();
    assert_eq!(receive_all(&memory, &input, 999).0, [Err(true), Ok(b"b".to_vec())]);
}

/// Each violation of the protocol gets its close code.
#[test]
fn violations_close_the_socket() {
    for (input, code) in [
        (vec![0x81, 0], 1002),
        (frame(0xc1, b""), 1002),
        (frame(0x80, b""), 1002),
        (frame(0x09, b""), 1002),
        (frame(0x89, &[0; 126]), 1002),
        (frame(0x01, b"a").repeat(2), 1002),
        (frame(0x81, b"\xff"), 1007),
        ([frame(0x01, b"a"), frame(0x80, &[0; 50_000])].concat(), 1009),
    ] {
        let (_, end) = receive_all(&RequestMemory::default(), &input, 99);
        assert!(matches!(end, WebSocketEnd::Close(sent, _) if sent == code), "{end:?} is not {code}");
    }
}

/// Another implementation reads a fragmented message whole, and never one that was cut.
#[tokio::test]
async fn a_cut_message_is_not_delivered() {
    let (mut sent, text) = (Vec::new(), "€".repeat(FRAGMENT_BYTES));
    let account = RequestMemory::default().account("test", MemoryClass::Write);
    let mut socket = ClientWebSocket::new(
        tokio::io::join(tokio::io::empty(), &mut sent),
        BudgetHolder::default(),
        &account,
        0,
    );
    socket.send_text(&text).await.unwrap();
    let end = socket.send_fragments([Ok("a"), Err(io::Error::other("taken back"))]).await.unwrap_err();
    socket.close(end).await;
    let mut client = WebSocket::from_partially_read(io::empty(), sent, Role::Client, None);
    assert_eq!(client.read().unwrap(), text.into());
    assert!(
        matches!(client.read(), Ok(tungstenite::Message::Close(Some(frame))) if frame.code == CloseCode::Again)
    );
}

proptest! {
    /// Any frames, in any pieces, yield the same messages as in tungstenite.
    #[test]
    fn messages_match_another_implementation(
        frames in prop::collection::vec((prop::sample::select(&[0, 1, 2, 0x80, 0x81, 0x82, 0x89, 0x8a]), ".{0,9}"), 0..6),
        noise in prop::collection::vec(any::<u8>(), 0..20),
        step in 1..20_usize,
    ) {
        let input: Vec<u8> = frames.iter().flat_map(|(first, text)| frame(*first, text.as_bytes())).chain(noise).collect();
        let mut other = WebSocket::from_partially_read(io::empty(), input.clone(), Role::Server, None);
        let expected = std::iter::from_fn(|| other.read().ok()).filter(|message| message.is_text() || message.is_binary());
        let expected: Vec<_> = expected.map(|message| Ok(message.into_data().to_vec())).collect();
        prop_assert_eq!(receive_all(&RequestMemory::default(), &input, step).0, expected);
    }
}
