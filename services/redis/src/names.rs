//! Where names stand in hashes, sets and sorted sets.

use crate::stop::{Stop, refused};
use bytes::Bytes;
use service_recipes::draw;

/// Names in hashes, sets and sorted sets stand in an order that numbers can point into: behind four bytes that are drawn from them.
pub(crate) const NAMES: u8 = b'm';

/// No name in a collection is longer, in bytes.
pub(crate) const NAME_BYTES_MAX: usize = 2_000;

/// Where a name stands in its collection.
///
/// # Errors
/// Where it is too long for that.
pub(crate) fn placed(name: &[u8]) -> Result<Vec<u8>, Stop> {
    if name.len() > NAME_BYTES_MAX {
        let length = name.len();
        return refused(format!(
            "ERR a name in a collection is {length} bytes long, limit is {NAME_BYTES_MAX}"
        ));
    }
    let order = draw(name, 0) >> 32;
    Ok([&u32::try_from(order).unwrap_or_default().to_be_bytes()[..], name].concat())
}

/// The name that stands there.
pub(crate) fn name_at(place: &[u8]) -> Bytes {
    Bytes::copy_from_slice(place.get(4..).unwrap_or_default())
}
