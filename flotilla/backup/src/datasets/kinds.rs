//! The kinds of datasets that this build has.

use super::space_kind::SpaceKind;
use super::space_roles::SpaceRoles;
use crate::error::{Error, Result};
use service_catalog::all_services;
use service_host::dataset::DatasetKind;
use std::collections::BTreeSet;
use std::rc::Rc;

pub(super) const SPACE: &str = SpaceKind::NAME;
pub(crate) const REDIS_DATABASE: &str = "redis-db";
pub(crate) const BUCKET: &str = "bucket";
pub(crate) const TOPIC: &str = "topic";

/// Each kind once, though several services may declare it.
pub(crate) struct DatasetKinds(pub(super) Vec<Rc<dyn DatasetKind>>);

impl DatasetKinds {
    pub(crate) fn all() -> Self {
        let services = all_services();
        let mut names = BTreeSet::new();
        let declared = services.iter().flat_map(|service| service.dataset_kinds_among(&services));
        let mut kinds = Self(declared.filter(|kind| names.insert(kind.name())).map(Rc::from).collect());
        // Trees belong to the state machine, so every build has them.
        kinds.0.push(Rc::new(tree_restore::TreeDatasetKind));
        kinds.0.push(Rc::new(SpaceKind::new(SpaceRoles::new(kinds.0.clone()))));
        kinds
    }

    pub(super) fn find(&self, name: &str) -> Result<&Rc<dyn DatasetKind>> {
        let found = self.0.iter().find(|kind| kind.name() == name);
        found.ok_or_else(|| {
            Error::Invalid(format!("--{name} needs a service that this flotilla is built without"))
        })
    }

    /// As [`find`](Self::find), but a space whose layout has a kind of the same name gets that kind.
    pub(super) fn find_for(&self, name: &str, dataset: &str) -> Result<&Rc<dyn DatasetKind>> {
        let own =
            self.0.iter().find(|kind| name == SPACE && kind.name() == dataset && kind.owns_space(dataset));
        own.map_or_else(|| self.find(name), Ok)
    }
}

impl SpaceRoles {
    /// By all kinds of this build.
    pub(crate) fn all() -> Self {
        Self::new(DatasetKinds::all().0)
    }
}
