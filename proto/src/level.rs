//! The level of a cluster: what its logs, snapshots and messages may hold, so that the build of every node reads it.
//!
//! A level is a number that rises, and never on its own: builds are exchanged one node after the other, and only once none
//! is left that would stop at something new does the operator raise the level. Until then the way back is open.

use crate::{SpaceId, Spaces};
use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use std::collections::BTreeMap;
use std::fmt;

/// What a cluster's logs, snapshots and messages may hold. A build cannot read one above [`LATEST`](Self::LATEST): it stops
/// there, as at any command that it does not know.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Encode)]
pub struct Level(pub u16);

impl Level {
    /// What the first release reads.
    pub const FIRST: Self = Self(1);

    /// Spaces, transactions, leases, sequences, and conditions on a key's revision.
    pub const SPACES: Self = Self(2);

    /// Scans and sequences in transactions.
    pub const RANGES: Self = Self(3);

    /// Writes that carry their author, and each key's record of its last change.
    pub const AUDIT: Self = Self(3);

    /// The highest that this build reads.
    pub const LATEST: Self = Self::AUDIT;
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "level {}", self.0)
    }
}

impl<Context> Decode<Context> for Level {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        match Self(u16::decode(decoder)?) {
            level if (Self::FIRST..=Self::LATEST).contains(&level) => Ok(level),
            _ => Err(DecodeError::Other("the cluster is at a level that this build does not read")),
        }
    }
}

bincode::impl_borrow_decode!(Level);

/// What the controller keeps beside the state of the first release.
///
/// Must be the last part of its message: where there is nothing but what the first release knows, nothing is written, and
/// messages are those of that release. Spaces imply their level, so that clusters which had some before levels were kept
/// are at it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Extension {
    /// What the cluster's nodes read.
    pub level: Level,
    /// All spaces but `default`.
    pub spaces: Spaces,
}

/// The layout of an [`Extension`] whose level says more than its spaces, its first byte; those of [`Spaces`] are others.
const LAYOUT: u8 = 2;

impl Extension {
    /// The spaces of a cluster that is at the level which they imply.
    pub fn implied(spaces: Spaces) -> Self {
        Self { level: level_of(&spaces), spaces }
    }
}

/// The level that spaces imply.
fn level_of(spaces: &Spaces) -> Level {
    if *spaces == Spaces::default() { Level::FIRST } else { Level::SPACES }
}

impl Default for Extension {
    fn default() -> Self {
        Self::implied(Spaces::default())
    }
}

impl Encode for Extension {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { level, spaces } = self;
        if *level == level_of(spaces) {
            return spaces.encode(encoder);
        }
        (LAYOUT, level, spaces.last, &spaces.live).encode(encoder)
    }
}

impl<Context> Decode<Context> for Extension {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        if decoder.reader().peek_read(1) != Some(&[LAYOUT]) {
            return Spaces::decode(decoder).map(Self::implied);
        }
        u8::decode(decoder)?;
        let level = Level::decode(decoder)?;
        let spaces = Spaces { last: SpaceId::decode(decoder)?, live: BTreeMap::decode(decoder)? };
        Ok(Self { level, spaces })
    }
}

bincode::impl_borrow_decode!(Extension);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Access, Space};

    /// A cluster of the first release writes nothing, one with spaces what it wrote before there were levels, and a raised
    /// one says so.
    #[test]
    fn golden_extensions() {
        let space = Space { name: "a".into(), access: Access::ReadOnly, ..Space::default() };
        let spaces = Spaces { last: SpaceId(7), live: [(SpaceId(7), space)].into() };
        let raised = Extension { level: Level::SPACES, spaces: Spaces::default() };
        for (extension, bytes) in [
            (Extension::default(), vec![]),
            (Extension::implied(spaces), vec![1, 7, 1, 7, 1, b'a', 0, 0, 0, 1]),
            (raised, vec![2, 2, 0, 0]),
        ] {
            let encoded = crate::encode(&extension);
            assert_eq!(encoded[1..], bytes, "{extension:?}");
            assert_eq!(crate::decode::<Extension>(&encoded), Ok(extension));
        }
    }

    /// A build does not go on in a cluster whose level it does not read.
    #[test]
    fn later_levels_are_refused() {
        for level in [0, Level::LATEST.0 + 1, u16::MAX] {
            assert!(crate::decode::<Level>(&crate::encode(&Level(level))).is_err(), "{level}");
        }
    }
}
