//! Identifies an instance or a machine in the registry.

use service_registry::{Program, Subject};

/// The instance or machine that a check belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CheckOwner {
    /// `None` for a machine.
    pub(crate) service: Option<String>,
    pub(crate) from_instance: String,
}

impl CheckOwner {
    pub(crate) fn from_instance(program: &Program) -> Self {
        let instance = &program.instance;
        Self { service: Some(instance.service.clone()), from_instance: instance.instance.clone() }
    }

    pub(crate) fn subject(&self) -> Subject<'_> {
        match &self.service {
            Some(service) => Subject::Program(service, &self.from_instance),
            None => Subject::Machine(&self.from_instance),
        }
    }
}
