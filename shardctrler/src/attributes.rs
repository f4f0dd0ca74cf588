//! The controller's replicated state from format level 4 on, which travels with the map.
//!
//! Below level 4 the attributes keep their defaults. Default attributes appear in no snapshot
//! and no message, so earlier builds read both.

use crate::automation_pause::AutomationPause;
use crate::backups::BackupState;
use crate::balance_plan::BalancerState;
use bincode::de::Decoder;
use bincode::de::read::Reader;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use proto::{ClusterMap, ControllerLevelAndSpaces};
use std::collections::BTreeSet;

/// Precedes the pauses, which come first if there are any. The attributes of level 4 start with 0 or 1.
const PAUSES_TAG: u8 = 2;

/// The cluster-wide state that [`ClusterMap`] has no field for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterAttributes {
    /// What the balancer must respect.
    pub balancer: BalancerState,
    /// The groups that are given up and not forgotten.
    pub given_up: std::collections::BTreeMap<proto::GroupId, crate::given_up::GivenUpGroup>,
    /// The backup schedule and the last good backup.
    pub backups: BackupState,
    /// Where leaders should be.
    pub leaders: crate::leader_preferences::LeaderPreferences,
    /// Operations per second; each at least 1.
    pub rate_limits: std::collections::BTreeMap<proto::RateLimitSubject, u32>,
    /// The paused automations; empty below level 5.
    pub pauses: BTreeSet<AutomationPause>,
}

impl Encode for ClusterAttributes {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let Self { balancer, given_up, backups, leaders, rate_limits, pauses } = self;
        if !pauses.is_empty() {
            (PAUSES_TAG, pauses).encode(encoder)?;
        }
        (balancer, given_up, backups, leaders, rate_limits).encode(encoder)
    }
}

impl<Context> Decode<Context> for ClusterAttributes {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let mut pauses = BTreeSet::new();
        if decoder.reader().peek_read(1) == Some(&[PAUSES_TAG]) {
            u8::decode(decoder)?;
            pauses = Decode::decode(decoder)?;
        }
        let (balancer, given_up, backups, leaders, rate_limits) = Decode::decode(decoder)?;
        Ok(Self { balancer, given_up, backups, leaders, rate_limits, pauses })
    }
}

bincode::impl_borrow_decode!(ClusterAttributes);

/// A map with everything that travels with it, all of one epoch.
#[derive(Clone, Debug, PartialEq, Eq, Encode, Decode)]
#[non_exhaustive]
pub struct AttributedMap {
    /// The nodes, groups and shards.
    pub map: ClusterMap,
    /// The attributes.
    pub attributes: ClusterAttributes,
    /// The level and the spaces. Last, because it may encode to nothing.
    pub extension: ControllerLevelAndSpaces,
}

impl AttributedMap {
    /// A map whose attributes have their defaults.
    pub(crate) fn without_attributes(map: ClusterMap, extension: ControllerLevelAndSpaces) -> Self {
        Self { map, attributes: ClusterAttributes::default(), extension }
    }
}
