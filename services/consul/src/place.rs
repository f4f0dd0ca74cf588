//! Identifies an instance or a machine in the registry.

use service_registry::{Program, Subject};

/// The instance or machine that a check belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Place {
    /// `None` for a machine.
    pub(crate) service: Option<String>,
    pub(crate) of: String,
}

impl Place {
    pub(crate) fn of(program: &Program) -> Self {
        let instance = &program.instance;
        Self { service: Some(instance.service.clone()), of: instance.instance.clone() }
    }

    pub(crate) fn subject(&self) -> Subject<'_> {
        match &self.service {
            Some(service) => Subject::Program(service, &self.of),
            None => Subject::Machine(&self.of),
        }
    }
}
