//! Released names that have been replaced.

#![doc(hidden)]

#[deprecated = "use `CheckSubject`"]
pub use crate::CheckSubject as Subject;
#[deprecated = "use `HealthStatus`"]
pub use crate::HealthStatus as Status;
#[deprecated = "use `RegistryService`"]
pub use crate::RegistryService as Discovery;

#[deprecated = "use `CheckResult`"]
pub type Finding = crate::CheckResult;
#[deprecated = "use `CheckWithResult`"]
pub type Checked = crate::CheckWithResult;
#[deprecated = "use `HealthProber`"]
pub type Prober = crate::HealthProber;
#[deprecated = "use `InstanceWithHealth`"]
pub type Program = crate::InstanceWithHealth;
#[deprecated = "use `RegisteredMachine`"]
pub type Machine = crate::RegisteredMachine;
#[deprecated = "use `RegistryCache`"]
pub type Catalogue = crate::RegistryCache;
#[deprecated = "use `RegistrySnapshot`"]
pub type Snapshot = crate::RegistrySnapshot;
