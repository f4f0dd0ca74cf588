//! Keyspace events, and the flags of `notify-keyspace-events` that select them.

use crate::limits::CHANNEL_BYTES_MAX;
use bytes::Bytes;
use std::fmt;

/// The letters in the order in which Redis prints them. A letter's position is its bit.
const LETTERS: &[u8] = b"g$lshzxetdnKEm";

/// The classes that `A` stands for.
const ALL_CLASSES: u16 = (1 << 10) - 1;

/// A class of events, by its position in [`LETTERS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventClass {
    Generic,
    Text,
    List,
    Set,
    Hash,
    Sorted,
    Expired,
    Evicted,
    Stream,
    NewKey = 10,
    KeyMiss = 13,
}

const KEYSPACE_CHANNEL: u16 = 1 << 11;
const KEYEVENT_CHANNEL: u16 = 1 << 12;

/// The value of `notify-keyspace-events`. The default selects nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventFlags(u16);

/// Something that has happened to a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyEvent {
    pub(crate) class: EventClass,
    pub(crate) name: &'static str,
    pub(crate) db: u16,
    pub(crate) key: Bytes,
}

impl EventFlags {
    /// Parses Redis' letters, such as `Ex`; `None` if one is unknown.
    pub fn parse(letters: &[u8]) -> Option<Self> {
        let add = |bits: u16, letter: &u8| match letter {
            b'A' => Some(bits | ALL_CLASSES),
            _ => Some(bits | (1 << LETTERS.iter().position(|known| known == letter)?)),
        };
        letters.iter().try_fold(0, add).map(Self)
    }

    /// Whether events have a channel.
    pub(crate) fn is_enabled(self) -> bool {
        self.0 & (KEYSPACE_CHANNEL | KEYEVENT_CHANNEL) != 0
    }

    /// Flags that select what either selects.
    pub(crate) fn union(self, other: Self) -> Self {
        let selecting = |flags: Self| if flags.is_enabled() { flags.0 } else { 0 };
        Self(selecting(self) | selecting(other))
    }

    pub(crate) fn selects(self, class: EventClass) -> bool {
        self.is_enabled() && self.0 & (1 << class as u16) != 0
    }

    /// Passes the channel and the payload of each message for `event` to `publish`.
    pub(crate) fn for_each_message(self, event: KeyEvent, publish: impl Fn(Bytes, Bytes)) {
        let KeyEvent { class, name, db, key } = event;
        if !self.selects(class) {
            return;
        }
        if self.0 & KEYSPACE_CHANNEL != 0 {
            let channel = [format!("__keyspace@{db}__:").as_bytes(), &key].concat();
            if channel.len() <= CHANNEL_BYTES_MAX {
                publish(channel.into(), name.into());
            }
        }
        if self.0 & KEYEVENT_CHANNEL != 0 {
            publish(format!("__keyevent@{db}__:{name}").into(), key);
        }
    }
}

impl fmt::Display for EventFlags {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut bits = self.0;
        if bits & ALL_CLASSES == ALL_CLASSES {
            bits &= !ALL_CLASSES;
            f.write_str("A")?;
        }
        let mut letters = LETTERS.iter().enumerate().filter(|(bit, _)| bits & (1 << bit) != 0);
        letters.try_for_each(|(_, letter)| write!(f, "{}", char::from(*letter)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Flags print in Redis' order, and a class needs a channel.
    #[test]
    fn flags_round_trip() {
        let parse = |letters: &str| EventFlags::parse(letters.as_bytes());
        for (given, printed) in [("", ""), ("Egx", "gxE"), ("KEA", "AKE"), ("mKndtexzhsl$g", "AnKm")] {
            assert_eq!(parse(given).unwrap().to_string(), printed);
        }
        let selected =
            ["Ex", "KA", "x", "Ee", "Q"].map(|text| Some(parse(text)?.selects(EventClass::Expired)));
        assert_eq!(selected, [Some(true), Some(true), Some(false), Some(false), None]);
    }
}
