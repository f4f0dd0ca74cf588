//! Runs a sender against a receiver on a seeded network that loses, duplicates and reorders packets.

use crate::options::TransferOptions;
use crate::packet::{Packet, encode_option_ack};
use crate::receiver::{BlockKind, FileReceiver};
use crate::sender::FileSender;
use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::{RngAlgorithm, TestRng};
use std::collections::VecDeque;
use std::time::Duration;

/// The chances of each fault, in percent of the packets.
#[derive(Clone, Copy, Debug, Default)]
struct FaultRates {
    loss: u32,
    duplication: u32,
    reordering: u32,
}

struct LossyNetwork {
    rates: FaultRates,
    random: TestRng,
    packets: VecDeque<Bytes>,
}

impl LossyNetwork {
    fn happens(&mut self, percent: u32) -> bool {
        self.random.next_u32() % 100 < percent
    }

    fn send(&mut self, packet: &Bytes) {
        for _ in 0..=u8::from(self.happens(self.rates.duplication)) {
            if !self.happens(self.rates.loss) {
                let overtaken = if self.happens(self.rates.reordering) { 3 } else { 0 };
                self.packets.insert(self.packets.len().saturating_sub(overtaken), packet.clone());
            }
        }
    }
}

fn options(block_bytes: usize, window_blocks: usize, is_acknowledged: bool) -> TransferOptions {
    let acknowledgement = is_acknowledged.then(|| encode_option_ack(&[("blksize", block_bytes as u64)]));
    TransferOptions { block_bytes, window_blocks, timeout: Duration::from_secs(1), acknowledgement }
}

fn file_of(length: usize) -> Vec<u8> {
    (0..=250).cycle().take(length).collect()
}

/// Returns the received file and how many packets the sender sent. Timers fire when the network is empty.
fn transfer(file: &[u8], window_blocks: usize, rates: FaultRates, seed: [u8; 32]) -> (Vec<u8>, usize) {
    let mut sender = FileSender::new(&options(8, window_blocks, true));
    let mut receiver = FileReceiver::new(&options(8, window_blocks, false));
    let random = TestRng::from_seed(RngAlgorithm::ChaCha, &seed);
    let mut network = LossyNetwork { rates, random, packets: VecDeque::new() };
    let (mut unsent, mut received, mut sent) = (file, Vec::new(), 0);
    while !sender.is_done() {
        while sender.needs_block() {
            sender.push_block(unsent.split_off(..unsent.len().min(8)).unwrap());
        }
        while let Some(packet) = sender.next_packet() {
            network.send(&packet);
            sent += 1;
        }
        receiver.next_packet().inspect(|packet| network.send(packet));
        let Some(packet) = network.packets.pop_front() else {
            // A side that has heard nothing yet relies on its client to repeat the request.
            sender.on_duplicate_request();
            receiver.on_duplicate_request();
            assert!(!sender.is_confirmed() || sender.on_timeout(), "the sender gave up");
            assert!(!receiver.is_confirmed() || receiver.on_timeout(), "the receiver gave up");
            continue;
        };
        match Packet::parse(&packet) {
            Some(Packet::Ack { block }) => sender.on_ack(block),
            Some(Packet::Data { block, bytes }) => match receiver.on_data(block, bytes.len()) {
                BlockKind::Next => received.extend(bytes),
                BlockKind::Last => {
                    received.extend(bytes);
                    receiver.on_committed();
                }
                kind => assert_eq!(kind, BlockKind::Unexpected),
            },
            _ => {}
        }
    }
    (received, sent)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// A file arrives whole whatever the network does.
    #[test]
    fn files_arrive_whole(
        length in 0..1_000_usize,
        window in 1..20_usize,
        (loss, duplication, reordering) in (0..20_u32, 0..30_u32, 0..30_u32),
        seed: [u8; 32],
    ) {
        let file = file_of(length);
        prop_assert_eq!(transfer(&file, window, FaultRates { loss, duplication, reordering }, seed).0, file);
    }

    /// No bytes make the parser or the negotiation panic, and an accepted window is never empty.
    #[test]
    fn arbitrary_packets_are_harmless(
        opcode in 0..8_u8,
        texts in prop::collection::vec("blksize|windowsize|timeout|tsize|[0-9]{0,22}|.{0,4}", 0..12),
        length in 0..120_usize,
    ) {
        let bytes = [&[0, opcode], texts.join("\0").as_bytes()].concat();
        if let Some(Packet::Request(request)) = Packet::parse(&bytes[..length.min(bytes.len())]) {
            let options = TransferOptions::negotiate(&request, Some(1));
            prop_assert!(options.window_blocks >= 1 && options.retransmissions_max() >= 2);
        }
    }
}

/// Block numbers wrap in both directions of a transfer, also within a window.
#[test]
fn block_numbers_wrap() {
    let file = file_of(8 * 140_000);
    for window in [1, 7] {
        let rates = FaultRates { loss: 2, duplication: 2, reordering: 2 };
        assert!(transfer(&file, window, rates, [1; 32]).0 == file, "window of {window}");
    }
}

/// Duplicated packets cause no retransmission.
#[test]
fn duplicates_do_not_multiply() {
    let rates = FaultRates { duplication: 100, ..FaultRates::default() };
    assert_eq!(transfer(&file_of(8 * 100), 1, rates, [1; 32]).1, 1 + 101);
}

/// Before a client has answered, each of its requests gets one packet and a timeout none.
#[test]
fn an_unconfirmed_client_gets_one_packet_per_request() {
    for is_acknowledged in [false, true] {
        let options = options(8, 4, is_acknowledged);
        let (mut sender, mut receiver) = (FileSender::new(&options), FileReceiver::new(&options));
        for _ in 0..3 {
            while sender.needs_block() {
                sender.push_block(&[0; 8]);
            }
            assert_eq!(std::iter::from_fn(|| sender.next_packet()).count(), 1);
            assert_eq!(std::iter::from_fn(|| receiver.next_packet()).count(), 1);
            sender.on_duplicate_request();
            receiver.on_duplicate_request();
        }
        assert!(!sender.on_timeout() && !receiver.on_timeout());
    }
}

/// A client that falls silent gets a bounded number of retransmissions.
#[test]
fn a_silent_client_is_dropped() {
    let options = options(8, 1, true);
    let (mut sender, mut receiver) = (FileSender::new(&options), FileReceiver::new(&options));
    sender.on_ack(0);
    assert_eq!(receiver.on_data(1, 8), BlockKind::Next);
    assert_eq!((0..100).take_while(|_| sender.on_timeout()).count(), 15);
    assert_eq!((0..100).take_while(|_| receiver.on_timeout()).count(), 15);
}

/// The last block is acknowledged only after the commit, and again whenever it is repeated.
#[test]
fn the_last_ack_follows_the_commit() {
    let mut receiver = FileReceiver::new(&options(8, 1, false));
    assert_eq!(receiver.on_data(1, 9), BlockKind::Oversized);
    assert_eq!(receiver.on_data(1, 3), BlockKind::Last);
    assert_eq!(receiver.on_data(1, 3), BlockKind::Unexpected);
    assert_eq!(receiver.next_packet(), None);
    receiver.on_committed();
    for _ in 0..2 {
        assert_eq!(receiver.next_packet().unwrap(), b"\0\x04\0\x01"[..]);
        assert_eq!(receiver.next_packet(), None);
        assert_eq!(receiver.on_data(1, 3), BlockKind::Unexpected);
    }
}
