//! Identifies an instance or a machine in the registry.

use service_registry_engine::{CheckSubject, InstanceWithHealth};

/// The instance or machine that a check belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckOwner {
    /// `None` for a machine.
    pub(crate) service: Option<String>,
    pub(crate) from_instance: String,
}

impl CheckOwner {
    pub(crate) fn from_instance(program: &InstanceWithHealth) -> Self {
        let instance = &program.instance;
        Self { service: Some(instance.service.clone()), from_instance: instance.instance.clone() }
    }

    pub(crate) fn to_check_subject(&self) -> CheckSubject<'_> {
        match &self.service {
            Some(service) => CheckSubject::Program(service, &self.from_instance),
            None => CheckSubject::Machine(&self.from_instance),
        }
    }
}
