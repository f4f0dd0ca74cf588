//! The kind of data of a service that keeps only keys, and cannot clean up after the removal of their space.

use crate::data_kind::{DataKind, DataSpace};

/// A space that the cluster refuses to remove.
#[derive(Clone, Copy, Debug)]
pub struct RequiredSpace {
    kind: &'static str,
    space: DataSpace,
}

impl RequiredSpace {
    /// `kind` is the [kind's name](DataKind::name), and `why` is as in [`DataSpace::required`].
    pub const fn new(kind: &'static str, space: &'static str, why: &'static str) -> Self {
        Self { kind, space: DataSpace::new(space).required(why) }
    }
}

impl DataKind for RequiredSpace {
    fn name(&self) -> &'static str {
        self.kind
    }

    fn spaces(&self) -> Vec<DataSpace> {
        vec![self.space]
    }
}
