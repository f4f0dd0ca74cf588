//! The identity of a check, and its keys.

use crate::instance::{PREFIX, check as check_name, key, names};
use crate::program::{CHECKS, OF_MACHINE, REPORTS, checks, reports};
use client::Error;

/// What is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Subject<'a> {
    /// A program in the registry, by its service and its name there.
    Program(&'a str, &'a str),
    /// A machine.
    Machine(&'a str),
}

impl Subject<'_> {
    /// The keys of a check, and of its last report.
    pub(crate) fn keys(self, check: &str) -> Result<(String, String), Error> {
        let (service, of) = match self {
            Self::Program(service, instance) => {
                key(service, instance)?;
                (service, instance)
            }
            Self::Machine(machine) => {
                check_name("machine", machine)?;
                (OF_MACHINE, machine)
            }
        };
        check_name("check", check)?;
        Ok((format!("{}{of}/{check}", checks(service)), format!("{}{of}/{check}", reports(service))))
    }
}

/// Identifies one check of an instance or of a machine.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct CheckId {
    /// The instance's service; `None` for a machine.
    pub service: Option<String>,
    /// The name of the instance or machine.
    pub target: String,
    /// The name of the check.
    pub name: String,
}

impl CheckId {
    /// The check `name` of `subject`.
    pub fn new(subject: Subject<'_>, name: &str) -> Self {
        let (service, target) = match subject {
            Subject::Program(service, instance) => (Some(service.to_owned()), instance),
            Subject::Machine(machine) => (None, machine),
        };
        Self { service, target: target.to_owned(), name: name.to_owned() }
    }

    /// The instance or machine that is checked.
    pub fn subject(&self) -> Subject<'_> {
        match &self.service {
            Some(service) => Subject::Program(service, &self.target),
            None => Subject::Machine(&self.target),
        }
    }

    /// The check that a check key or a report key belongs to.
    pub(crate) fn parse(key: &[u8]) -> Option<Self> {
        let (service, rest) = names(CHECKS, key).or_else(|| names(REPORTS, key))?;
        let (target, name) = rest.split_once('/')?;
        let service = (service != OF_MACHINE).then(|| service.to_owned());
        Some(Self { service, target: target.to_owned(), name: name.to_owned() })
    }

    pub(crate) fn key(&self) -> String {
        format!("{}{}/{}", checks(self.key_service()), self.target, self.name)
    }

    /// The key that exists while the last report of a TTL check is valid.
    pub(crate) fn report_key(&self) -> String {
        format!("{}{}/{}", reports(self.key_service()), self.target, self.name)
    }

    /// The key of the checked instance; `None` for a machine.
    pub(crate) fn instance_key(&self) -> Option<String> {
        Some(format!("{PREFIX}{{{}}}/{}", self.service.as_ref()?, self.target))
    }

    /// The service name in this check's keys.
    pub(crate) fn key_service(&self) -> &str {
        self.service.as_deref().unwrap_or(OF_MACHINE)
    }
}
