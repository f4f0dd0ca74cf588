//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `flotilla_common::hex::encode`"]
pub fn to_hex(bytes: &[u8]) -> String {
    common::hex::encode(bytes)
}
