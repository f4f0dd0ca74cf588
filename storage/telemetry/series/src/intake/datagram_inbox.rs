//! Collects datagrams of lines by sender, so that the listener only copies bytes and a task parses many datagrams at once.

use super::line_block::LineBlock;
use crate::store::SeriesStore;
use parking_lot::Mutex;
use service_host::{Caller, Datagram, Failure, Host, Listener, Right, Task, with_state};
use service_segments::{kernel_udp_drops, run_blocking, sender_name};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::sleep;

/// The name of the listener in the setting `listen`.
const LISTENER: &str = "udp";

/// The limits of what waits, on a large node. One sender may fill only a part, so that its flood drops no other's datagrams.
const BYTES_MAX: usize = 16 << 20;
const SENDER_SHARES: usize = 4;
const SENDERS_MAX: usize = 10_000;

/// How long datagrams are collected after the first one.
const BATCH_DELAY: Duration = Duration::from_millis(20);

const KERNEL_POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The datagrams that a UDP listener has received and no task has taken yet. Clones share them.
#[derive(Clone)]
pub struct DatagramInbox {
    host: Host,
    store: SeriesStore,
    waiting: Arc<Mutex<WaitingLines>>,
    arrived: Arc<Notify>,
    /// Whether a datagram has arrived since the kernel's drops were last read.
    has_received: Arc<AtomicBool>,
    bytes_max: usize,
}

#[derive(Default)]
struct WaitingLines {
    by_sender: BTreeMap<IpAddr, Vec<u8>>,
    bytes: usize,
}

impl DatagramInbox {
    /// An empty inbox for the service of `host`.
    pub fn new(host: &Host) -> Self {
        let (waiting, arrived) = Default::default();
        Self {
            host: host.clone(),
            store: SeriesStore::of(host),
            waiting,
            arrived,
            has_received: Arc::default(),
            bytes_max: host.memory().cache_bytes(BYTES_MAX),
        }
    }

    /// The listener that fills this inbox.
    pub fn listener(&self) -> Listener {
        let inbox = self.clone();
        let receive = move |_, datagram: Datagram| {
            inbox.add_datagram(&datagram);
            std::future::ready(Ok(()))
        };
        Listener::udp(LISTENER, Right::Write, receive).in_order()
    }

    /// The task that counts the datagrams which the kernel dropped before the listener saw them.
    pub fn kernel_drops_task(&self) -> Task {
        Task::on_every_node("udp-drops", with_state(self, count_kernel_drops)).survive_pauses()
    }

    /// Waits for datagrams, and takes each sender's name and lines. At shutdown it takes the rest, and then returns `None`.
    pub async fn next_blocks(&self) -> Option<Vec<(String, Vec<u8>)>> {
        loop {
            let is_stopping = tokio::select! {
                biased;
                () = self.host.stopping() => true,
                () = self.arrived.notified() => false,
            };
            if !is_stopping {
                sleep(BATCH_DELAY).await;
            }
            let taken = std::mem::take(&mut *self.waiting.lock()).by_sender;
            if !taken.is_empty() {
                return Some(taken.into_iter().map(|(address, lines)| (name_of(address), lines)).collect());
            }
            if is_stopping {
                return None;
            }
        }
    }

    fn add_datagram(&self, Datagram { peer, bytes, .. }: &Datagram) {
        self.has_received.store(true, Ordering::Relaxed);
        if self.waiting.lock().try_add(peer.ip(), bytes, self.bytes_max) {
            self.arrived.notify_one();
        } else {
            LineBlock { sender: &name_of(peer.ip()), bytes }.drop_lines(self.store.senders(), "queue_full");
        }
    }
}

impl WaitingLines {
    fn try_add(&mut self, sender: IpAddr, datagram: &[u8], bytes_max: usize) -> bool {
        let bytes = datagram.len() + 1;
        let has_room = match self.by_sender.get(&sender) {
            Some(lines) => lines.len() + bytes <= bytes_max / SENDER_SHARES,
            None => self.by_sender.len() < SENDERS_MAX,
        };
        if !has_room || self.bytes + bytes > bytes_max {
            return false;
        }
        let lines = self.by_sender.entry(sender).or_default();
        lines.extend_from_slice(datagram);
        lines.push(b'\n');
        self.bytes += bytes;
        true
    }
}

fn name_of(address: IpAddr) -> String {
    sender_name(&Caller::Anybody, Some(address))
}

/// The kernel does not say whose datagrams it dropped, so they are counted under the port's name.
async fn count_kernel_drops(inbox: DatagramInbox, host: Host) -> Result<(), Failure> {
    let Some((_, port)) = host.door_address(LISTENER).and_then(proto::split_address) else { return Ok(()) };
    let (sender, mut counted) = (format!("({} udp)", host.name()), 0);
    loop {
        tokio::select! {
            () = host.stopping() => return Ok(()),
            () = sleep(KERNEL_POLL_INTERVAL) => {}
        }
        if !inbox.has_received.swap(false, Ordering::Relaxed) {
            continue;
        }
        let drops = run_blocking(move || kernel_udp_drops(port)).await?.unwrap_or(counted);
        inbox.store.senders().count_dropped(&sender, "kernel_buffer", drops.saturating_sub(counted));
        counted = drops;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A sender that floods fills only its share, and all senders together only the inbox.
    #[test]
    fn a_flood_leaves_room_for_others() {
        let (mut waiting, datagram) = (WaitingLines::default(), [b'x'; 1_023]);
        let mut flood = |sender: u8| {
            (0..).take_while(|_| waiting.try_add([10, 0, 0, sender].into(), &datagram, 16 << 10)).count()
                * 1_024
        };
        let accepted: Vec<usize> = (1..=5).map(&mut flood).collect();
        assert_eq!(accepted, [4 << 10, 4 << 10, 4 << 10, 4 << 10, 0]);
    }
}
