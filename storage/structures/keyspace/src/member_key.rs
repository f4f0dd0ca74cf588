//! The keys of the members of hashes, sets and sorted sets.

use crate::error::{CommandError, reject_command};
use bytes::Bytes;
use service_recipes::stable_hash;

/// The section of members. Each name follows four bytes of its hash, so that a numeric cursor can address their order.
pub(crate) const NAMES: u8 = b'm';

/// The maximum length of a member's name, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 2_000;

/// Encodes a member's name as its key within the collection.
///
/// # Errors
/// If the name is too long.
pub(crate) fn encode_member_key(name: &[u8]) -> Result<Vec<u8>, CommandError> {
    if name.len() > NAME_BYTES_MAX {
        let length = name.len();
        return reject_command(format!(
            "ERR a name in a collection is {length} bytes long, limit is {NAME_BYTES_MAX}"
        ));
    }
    let order = stable_hash(name, 0) >> 32;
    Ok([&u32::try_from(order).unwrap_or_default().to_be_bytes()[..], name].concat())
}

/// Extracts a member's name from its key.
pub(crate) fn decode_member_name(place: &[u8]) -> Bytes {
    Bytes::copy_from_slice(place.get(4..).unwrap_or_default())
}
