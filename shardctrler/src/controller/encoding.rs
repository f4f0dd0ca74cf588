//! The controller's encoding in a snapshot.
//!
//! ```text
//! state without attributes · leader hints · history · level and spaces · [layout u8 (1) · attributes]
//! ```
//!
//! Default attributes are omitted, which leaves the bytes of earlier releases. Others exist only from level 4 on, where the level
//! and spaces are never omitted.

use super::Controller;
use super::state::ClusterState;
use crate::attributes::ClusterAttributes;
use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use proto::{ControllerLevelAndSpaces, FormatLevel};

const ATTRIBUTES_LAYOUT: u8 = 1;

impl Encode for Controller {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { state, hints, history, extension } = self;
        let ClusterState {
            epoch,
            birth,
            settings,
            nodes,
            groups,
            group_last,
            shards,
            moves,
            setbacks,
            attributes,
        } = state;
        (epoch, birth, settings, nodes, groups, group_last, shards, moves, setbacks).encode(encoder)?;
        (hints, history, extension).encode(encoder)?;
        if *attributes != ClusterAttributes::default() {
            (ATTRIBUTES_LAYOUT, attributes).encode(encoder)?;
        }
        Ok(())
    }
}

impl<Context> Decode<Context> for Controller {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (epoch, birth, settings, nodes, groups, group_last, shards, moves, setbacks) =
            Decode::decode(decoder)?;
        let (hints, history) = Decode::decode(decoder)?;
        let extension = ControllerLevelAndSpaces::decode(decoder)?;
        let mut attributes = ClusterAttributes::default();
        if extension.level >= FormatLevel::CLUSTER_SETTINGS
            && decoder.reader().peek_read(1) == Some(&[ATTRIBUTES_LAYOUT])
        {
            u8::decode(decoder)?;
            attributes = Decode::decode(decoder)?;
        }
        let state = ClusterState {
            epoch,
            birth,
            settings,
            nodes,
            groups,
            group_last,
            shards,
            moves,
            setbacks,
            attributes,
        };
        Ok(Self { state, hints, history, extension })
    }
}

bincode::impl_borrow_decode!(Controller);
