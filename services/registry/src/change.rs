//! The changes that commands make to an instance. A command executes one on the registry's keys, or has a node do so.

use client::Error;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use service_registry_engine::{Check, CheckResult, CheckSubject, Registration, Registry, is_owner_conflict};

/// The name of the check that `flotilla run --check` adds.
const SCRIPT: &str = "script";

/// A change of one instance, which is safe to repeat.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct InstanceChange {
    /// The service's name.
    pub(crate) service: String,
    /// The instance's name.
    pub(crate) instance: String,
    /// Identifies the writing process. An instance with an owner refuses the writes of others.
    pub(crate) owner: Option<String>,
    /// What to do. Its form is internal to the command line.
    #[schemars(with = "Map<String, Value>")]
    pub(crate) action: InstanceAction,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum InstanceAction {
    Register(Registration),
    /// Adds the script's check if it is missing.
    ReportScript {
        result: CheckResult,
        ttl_ms: u64,
    },
    Deregister {
        force: bool,
    },
}

#[derive(PartialEq, Serialize, Deserialize)]
#[serde(tag = "outcome", content = "instance", rename_all = "snake_case")]
pub(crate) enum InstanceChangeOutcome {
    /// With the instance if the change has registered it.
    Applied(Value),
    NotRegistered,
    OwnerConflict,
}

impl InstanceChange {
    pub(crate) async fn execute(&self, registry: Registry) -> Result<InstanceChangeOutcome, Error> {
        match self.write_keys(registry).await {
            Err(error) if is_owner_conflict(&error) => Ok(InstanceChangeOutcome::OwnerConflict),
            outcome => outcome,
        }
    }

    async fn write_keys(&self, mut registry: Registry) -> Result<InstanceChangeOutcome, Error> {
        let Self { service, instance, owner, action } = self;
        if let Some(owner) = owner {
            registry = registry.with_owner(owner)?;
        }
        let was_registered = match action {
            InstanceAction::Register(registration) => {
                let registered = registry.register(service, instance, registration).await?;
                return Ok(InstanceChangeOutcome::Applied(json!(registered)));
            }
            InstanceAction::ReportScript { result, ttl_ms } => {
                // The constructor bounds the output.
                let result = CheckResult::new(result.status, result.output.as_str());
                let subject = CheckSubject::Program(service, instance);
                let check = Check { ttl_ms: Some(*ttl_ms), ..Check::default() };
                registry.report(subject, SCRIPT, &result).await?
                    || registry.check(subject, SCRIPT, &check, result, Map::new()).await?
            }
            InstanceAction::Deregister { force: true } => {
                registry.force_deregister(service, instance).await?
            }
            InstanceAction::Deregister { force: false } => registry.deregister(service, instance).await?,
        };
        Ok(match was_registered {
            true => InstanceChangeOutcome::Applied(Value::Null),
            false => InstanceChangeOutcome::NotRegistered,
        })
    }
}
