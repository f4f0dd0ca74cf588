//! The loader's position in a copy, at which another source replica can resume.
//!
//! Owns its wire format. A byte before the key says whether there is none (0), one in `default` (1), or one preceded by its
//! space (2). A key in `default` thus keeps the encoding from before spaces existed.

use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use proto::{ClientSessionId, Revision, SpaceId};

const NONE: u8 = 0;
const IN_DEFAULT: u8 = 1;
const IN_SPACE: u8 = 2;

/// How much of a copy the loader has: everything up to its last key or, if it has sessions, its last session.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CopyResumePoint {
    /// The space of the last key.
    pub space: SpaceId,
    /// The last key.
    pub key: Option<Vec<u8>>,
    /// The last session: sessions follow all keys.
    pub session: Option<ClientSessionId>,
    /// The revision of the last event.
    pub revision: Revision,
    /// The approximate size in bytes.
    pub bytes: u64,
}

impl Encode for CopyResumePoint {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        match &self.key {
            None => NONE.encode(encoder)?,
            Some(key) if self.space == SpaceId::DEFAULT => (IN_DEFAULT, key).encode(encoder)?,
            Some(key) => (IN_SPACE, self.space, key).encode(encoder)?,
        }
        (self.session, self.revision, self.bytes).encode(encoder)
    }
}

impl<Context> Decode<Context> for CopyResumePoint {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (space, key) = match u8::decode(decoder)? {
            NONE => (SpaceId::DEFAULT, None),
            IN_DEFAULT => (SpaceId::DEFAULT, Some(Vec::decode(decoder)?)),
            IN_SPACE => (SpaceId::decode(decoder)?, Some(Vec::decode(decoder)?)),
            _ => return Err(DecodeError::Other("the last key that is held is in no place")),
        };
        let (session, revision, bytes) = Decode::decode(decoder)?;
        Ok(Self { space, key, session, revision, bytes })
    }
}

bincode::impl_borrow_decode!(CopyResumePoint);
