//! The kind of data of a service that keeps only keys, and cannot clean up after the removal of their space.

use crate::data_kind::{DataKind, DataSpace};
use crate::offset_keys::OffsetKeys;

/// A space that the cluster refuses to remove.
#[derive(Clone, Copy, Debug)]
pub struct RequiredSpace {
    kind: &'static str,
    space: DataSpace,
    offset_keys: &'static [OffsetKeys],
}

impl RequiredSpace {
    /// `kind` is the [kind's name](DataKind::name), and `why` is as in [`DataSpace::required`].
    pub const fn new(kind: &'static str, space: &'static str, why: &'static str) -> Self {
        Self { kind, space: DataSpace::new(space).required(why), offset_keys: &[] }
    }

    /// The space has [consumers' offsets](DataKind::offset_keys).
    #[must_use]
    pub const fn with_offset_keys(self, offset_keys: &'static [OffsetKeys]) -> Self {
        Self { offset_keys, ..self }
    }
}

impl DataKind for RequiredSpace {
    fn name(&self) -> &'static str {
        self.kind
    }

    fn spaces(&self) -> Vec<DataSpace> {
        vec![self.space]
    }

    fn offset_keys(&self) -> &'static [OffsetKeys] {
        self.offset_keys
    }
}
