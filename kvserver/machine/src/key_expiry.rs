//! The records that tie a key to a lease or a deadline.

use super::copy::CopyTracker;
use super::records::{ATTACHED, EXPIRY, KeyExpiryRule, encode_space_key, lease_record_key};
use super::shard::Shard;
use super::system_writes::set_system_record;
use proto::{ShardId, SpaceId};

/// The lease or deadline with which a key of this shard expires.
pub(super) fn key_expiry(shard: &Shard, place: (SpaceId, &[u8])) -> Option<KeyExpiryRule> {
    proto::decode(shard.system_record(&expiry_record_key(place))?).ok()
}

/// Sets the expiry of a key that has none.
pub(super) fn set_key_expiry(
    id: ShardId,
    shard: &mut Shard,
    place: (SpaceId, &[u8]),
    bond: KeyExpiryRule,
    copies: &mut CopyTracker,
) {
    // Otherwise the key would stay attached to its former lease, whose end would delete it.
    debug_assert_eq!(
        key_expiry(shard, place),
        None,
        "a key's old expiry is cleared before it gets a new one"
    );
    if let KeyExpiryRule::Lease(lease) = bond {
        set_system_record(
            id,
            shard,
            &[lease_record_key(ATTACHED, lease), encode_space_key(place)].concat(),
            Some(&[]),
            copies,
        );
    }
    set_system_record(id, shard, &expiry_record_key(place), Some(&proto::encode(&bond)), copies);
}

/// Clears the expiry of a key that was written or removed.
pub(super) fn clear_key_expiry(
    id: ShardId,
    shard: &mut Shard,
    place: (SpaceId, &[u8]),
    copies: &mut CopyTracker,
) {
    let Some(bond) = key_expiry(shard, place) else { return };
    set_system_record(id, shard, &expiry_record_key(place), None, copies);
    if let KeyExpiryRule::Lease(lease) = bond {
        set_system_record(
            id,
            shard,
            &[lease_record_key(ATTACHED, lease), encode_space_key(place)].concat(),
            None,
            copies,
        );
    }
}

fn expiry_record_key(place: (SpaceId, &[u8])) -> Vec<u8> {
    [vec![EXPIRY], encode_space_key(place)].concat()
}
