//! The [automations](service_host::Automation) that a restore or a give-up pauses, and how an operator resumes them.

pub(crate) mod pauses;
pub(crate) mod rules;
pub(crate) mod tokens;

use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT};
use crate::cluster::connector::{AdminCall, AdminOptions, Context};
use crate::error::Error;
use kvserver::service::SpacesJson;
use service_host::{AutomationPauseList, PauseReason, RESTORE_SPACE};
use std::collections::BTreeSet;
use tokens::{TOKENS, activate_tokens, replace_retired_tokens};

/// A cluster's automations.
pub struct AutomationReport {
    /// All that this build knows, or that the cluster has paused.
    pub names: BTreeSet<String>,
    /// Those that are paused, and why.
    pub paused: AutomationPauseList,
}

/// Reads which automations are paused.
pub async fn list_automations(context: &Context, options: AdminOptions) -> Result<AutomationReport, Error> {
    let paused = pauses::fetch_pauses(&AdminClient::with_options(context, options)).await?;
    let mut names = rules::automation_names();
    names.extend(paused.pauses.iter().map(|pause| pause.name.clone()));
    Ok(AutomationReport { names, paused })
}

/// Ends the pauses in `list` of the automations `names`, and returns those that were paused. Each step can be repeated, also after
/// the pauses have ended.
pub async fn end_pauses(
    context: &Context,
    options: AdminOptions,
    list: AutomationPauseList,
    names: &[String],
) -> Result<Vec<String>, Error> {
    let admin = &AdminClient::with_options(context, options);
    let ending = Vec::from_iter(list.pauses.into_iter().filter(|pause| names.contains(&pause.name)));
    let spaces: SpacesJson = admin.fetch(AdminCall::get("/v1/spaces")).await?;
    let is_restoring = spaces.spaces.iter().any(|space| space.name == RESTORE_SPACE);
    let is_unfinished =
        |reason| reason == PauseReason::GiveUp || (reason == PauseReason::Restore && is_restoring);
    if let Some(pause) = ending.iter().find(|pause| is_unfinished(pause.reason)) {
        return Err(Error::Failed(format!(
            "{} would run on partial data, because {}: see `flotilla doctor`",
            pause.name, pause.reason
        )));
    }
    let (client, has_tokens) =
        (context.connector.connect(DEFAULT_TIMEOUT).await?, names.iter().any(|name| name == TOKENS.name));
    if has_tokens {
        activate_tokens(&client).await?;
    }
    if !ending.is_empty() {
        pauses::change_pauses(admin, &[], &ending).await?;
    }
    if has_tokens {
        replace_retired_tokens(&client).await?;
    }
    let mut resumed = Vec::from_iter(ending.into_iter().map(|pause| pause.name));
    resumed.dedup();
    Ok(resumed)
}
