//! The settings of `cjson`, and their defaults.

use crate::script::native::DEPTH_MAX;

/// The values of a setting that is a switch. Only `encode_invalid_numbers` has the third.
pub(super) const SWITCH_NAMES: [&str; 3] = ["off", "on", "null"];
pub(super) const OFF: usize = 0;
pub(super) const ON: usize = 1;

/// The settings of one `cjson` table. Switches are indexes into [`SWITCH_NAMES`].
#[derive(Clone, Copy)]
pub(super) struct CjsonSettings {
    /// An array is sparse if its highest index exceeds both `sparse_safe` and `sparse_ratio` times its number of values. The
    /// switch makes it an object and not an error.
    pub(super) sparse_convert: usize,
    pub(super) sparse_ratio: usize,
    pub(super) sparse_safe: usize,
    /// Neither takes effect beyond [`DEPTH_MAX`].
    pub(super) encode_max_depth: usize,
    pub(super) decode_max_depth: usize,
    pub(super) number_precision: usize,
    /// Has no effect.
    pub(super) keep_buffer: usize,
    pub(super) encode_invalid_numbers: usize,
    pub(super) decode_invalid_numbers: usize,
}

pub(super) const DEFAULTS: CjsonSettings = CjsonSettings {
    sparse_convert: OFF,
    sparse_ratio: 2,
    sparse_safe: 10,
    encode_max_depth: DEPTH_MAX,
    decode_max_depth: DEPTH_MAX,
    number_precision: 14,
    keep_buffer: ON,
    encode_invalid_numbers: OFF,
    decode_invalid_numbers: ON,
};
