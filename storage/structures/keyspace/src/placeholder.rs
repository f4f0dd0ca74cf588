//! Gives an absent key a version while it is watched.
//!
//! `WATCH` stores a *placeholder* in place of the key's head. It is a head that expired long ago, so commands of any build
//! see no key. Whatever creates the key overwrites the placeholder, and no deletion brings it back: `EXEC` finds it only if
//! the key was never touched. Writes of other keys do not affect it, however many there are.

use std::time::Duration;

/// A placeholder lasts this long after its last renewal.
pub(crate) const PLACEHOLDER_TTL: Duration = Duration::from_secs(120);

/// An expired string's head, and a mark that tells a placeholder from one. The id and the time follow, eight bytes each.
const PREFIX: &[u8] = b"S\0\0\0\0\0\0\0\x01\0watched";

/// See the [module](self). All watchers of a key share one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Placeholder {
    /// Random; a renewal keeps it.
    pub(crate) id: u64,
    /// The cluster time of the last renewal; 0 if that was unknown.
    pub(crate) renewed_ms: u64,
}

impl Placeholder {
    pub(crate) fn encode(self) -> Vec<u8> {
        [PREFIX, &self.id.to_be_bytes(), &self.renewed_ms.to_be_bytes()].concat()
    }

    /// `None` for any other head.
    pub(crate) fn decode(head: &[u8]) -> Option<Self> {
        let (&[id, renewed_ms], []) = head.strip_prefix(PREFIX)?.as_chunks::<8>() else { return None };
        Some(Self { id: u64::from_be_bytes(id), renewed_ms: u64::from_be_bytes(renewed_ms) })
    }

    /// Whether less than half of its TTL may be left.
    pub(crate) fn is_due_for_renewal(self, now_ms: u64) -> bool {
        Duration::from_millis(now_ms.saturating_sub(self.renewed_ms)) > PLACEHOLDER_TTL / 2
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::KeyHeadRecord;
    use client::ClusterTime;

    /// The layout is stable, and a build that does not know it sees an expired key.
    #[test]
    fn a_placeholder_is_an_expired_head() {
        let placeholder = Placeholder { id: 7, renewed_ms: 258 };
        let bytes = placeholder.encode();
        assert_eq!(bytes, b"S\0\0\0\0\0\0\0\x01\0watched\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\x01\x02");
        assert_eq!(
            (Placeholder::decode(&bytes), Placeholder::decode(&bytes[..20])),
            (Some(placeholder), None)
        );
        assert!(!KeyHeadRecord::decode(&bytes.into()).unwrap().is_live(ClusterTime::from_exact_ms(1)));
    }
}
