//! Decides from the free memory whether a node accepts new data. A pure state machine, fed periodic usage samples.
//!
//! The allocator keeps some of the memory of deleted keys for reuse. A node that trusted only the kernel's figure would keep
//! rejecting data that fits. So it remembers its non-data usage from when it began rejecting, and adds the remaining data to
//! that.

use std::fmt;

/// The largest reserve, in bytes: in-flight work and snapshot buffers do not grow with the data.
const RESERVE_BYTES_MAX: u64 = 512 << 20;

/// One memory limit on this process, with its usage, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Bound {
    /// The limit's source, for messages.
    pub(super) what: &'static str,
    pub(super) limit: u64,
    /// The usage of everything under the limit, excluding reclaimable memory.
    pub(super) taken: u64,
}

impl Bound {
    /// The memory withheld from new data: a quarter. Queues and caches may still grow after data is first rejected, deletes
    /// pass through them too, and the next snapshot needs memory.
    pub(super) fn reserve(&self) -> u64 {
        let reserve = (self.limit / 4).min(RESERVE_BYTES_MAX);
        // A machine's free memory depends on other processes, so only a small reserve applies there.
        if self.what == "machine" { reserve / 4 } else { reserve }
    }

    pub(super) fn left(&self) -> u64 {
        self.limit.saturating_sub(self.taken)
    }
}

impl fmt::Display for Bound {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { what, limit, taken } = self;
        write!(f, "{} MiB of {} MiB of memory are taken ({what})", taken >> 20, limit >> 20)
    }
}

/// How much memory is left for new data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Room {
    /// New data is accepted.
    #[default]
    Plenty,
    /// New data is still accepted, with a warning.
    Scarce,
    /// New data is rejected.
    None,
}

/// Tracks a node's memory pressure.
#[derive(Debug, Default)]
pub(super) struct Stand {
    room: Room,
    /// The non-data usage when new data was first rejected; cleared once the kernel also reports plenty of free memory.
    beside: Option<u64>,
}

impl Stand {
    /// Processes a usage sample, of which `data` bytes are data. Hysteresis keeps the node from switching between accepting
    /// and rejecting with every key.
    pub(super) fn look(&mut self, bound: &Bound, data: u64) -> Room {
        let (left, reserve) = (bound.left(), bound.reserve());
        let reusable =
            self.beside.map_or(0, |beside| bound.taken.saturating_sub(beside.saturating_add(data)));
        let room = room(self.room, left.saturating_add(reusable), reserve);
        // However much is reusable, the real usage must not reach the limit.
        let is_at_the_limit = left < if self.room == Room::None { reserve / 2 } else { reserve / 4 };
        self.room = if is_at_the_limit { Room::None } else { room };
        if self.room == Room::None {
            self.beside = self.beside.or(Some(bound.taken.saturating_sub(data)));
        } else if left >= 2 * reserve {
            self.beside = None;
        }
        self.room
    }
}

fn room(before: Room, left: u64, reserve: u64) -> Room {
    match before {
        _ if left < reserve => Room::None,
        Room::None if left < reserve + reserve / 4 => Room::None,
        Room::Scarce if left < 2 * reserve => Room::Scarce,
        _ if left < reserve + reserve / 2 => Room::Scarce,
        _ => Room::Plenty,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What a node makes of its memory, of which there are 256 MiB, as it and its data grow and shrink.
    fn course(steps: &[(u64, u64, Room)]) {
        let mut stand = Stand::default();
        for &(taken, data, room) in steps {
            let bound = Bound { what: "test", limit: 256 << 20, taken: taken << 20 };
            assert_eq!(stand.look(&bound, data << 20), room, "{taken} MiB, {data} of them data");
        }
    }

    /// A node warns before it refuses, and takes new data again only once there is room for some.
    #[test]
    fn room_ends_and_comes_back() {
        course(&[
            (100, 50, Room::Plenty),
            (161, 110, Room::Scarce),
            (140, 90, Room::Scarce),
            (193, 140, Room::None),
            (185, 132, Room::None),
            (175, 122, Room::Scarce),
            (120, 70, Room::Plenty),
        ]);
    }

    /// What deleted keys took is there for new ones, also where the allocator has kept it; but not beyond the limit.
    #[test]
    fn kept_memory_is_used_again() {
        course(&[
            (193, 100, Room::None),
            (205, 60, Room::Plenty),
            (207, 100, Room::None),
            (206, 60, Room::Plenty),
            (241, 60, Room::None),
            (230, 10, Room::None),
            (220, 10, Room::Plenty),
        ]);
    }

    /// A large node keeps no more room than it can need.
    #[test]
    fn large_nodes_waste_none() {
        let bound = Bound { what: "test", limit: 64 << 30, taken: 63 << 30 };
        assert_eq!(Stand::default().look(&bound, 60 << 30), Room::Plenty);
    }
}
