//! `flotilla automation …`: lists and resumes the [automations](service_host::Automation) that a restore or a give-up has paused.

#[path = "../../backup/src/automation/pauses.rs"]
mod pauses;
#[path = "../../backup/src/automation/rules.rs"]
mod rules;
#[path = "../../backup/src/automation/tokens.rs"]
mod tokens;

pub(crate) use pauses::{BACKUP_PRUNING, PauseClient, may_prune_backups};
pub(crate) use rules::RestoredRules;
pub(crate) use tokens::{BackupTokens, TOKENS, activate_tokens, list_token_names, replace_retired_tokens};

use crate::commands::admin::{self, AdminCommandArgs, AdminConnectionArgs, AdminRequest};
use clap::Subcommand;
use kvserver::service::SpacesJson;
use serde_json::json;
use service_cli::Failure;
use service_cli::terminal::format_table;
use service_host::{AutomationPauseList, PauseReason, RESTORE_SPACE};

/// The subcommand.
#[derive(Debug, Subcommand)]
pub(crate) enum AutomationCommand {
    /// List the automations, such as retention and schedules, and why any is paused
    #[command(after_long_help = "Example:\n  flotilla automation list")]
    List,
    /// Let paused automations run; retention then deletes data within seconds
    #[command(
        after_long_help = "Examples:\n  flotilla automation resume topic-retention\n  flotilla automation resume --all"
    )]
    Resume {
        /// The automations
        #[arg(value_name = "NAME", required_unless_present = "all")]
        names: Vec<String>,
        /// Resume all of them
        #[arg(long, conflicts_with = "names")]
        all: bool,
    },
}

/// Runs the command.
pub(crate) async fn run(args: AdminCommandArgs<AutomationCommand>) -> Result<(), Failure> {
    let AdminCommandArgs { admin, command } = args;
    let list = pauses::fetch_pauses(&admin).await?;
    let mut known = rules::automation_names();
    known.extend(list.pauses.iter().map(|pause| pause.name.clone()));
    match command {
        AutomationCommand::List => {
            let rows = known.into_iter().map(|name| {
                let pause = list.pauses.iter().find(|pause| pause.name == name);
                vec![name, pause.map_or("running".to_owned(), |pause| format!("paused: {}", pause.reason))]
            });
            admin::print_response(&admin, &json!(list).to_string(), || {
                Ok(format_table(&["AUTOMATION", "STATE"], rows))
            })
        }
        AutomationCommand::Resume { names, all } => {
            if let Some(name) = names.iter().find(|name| !known.contains(*name)) {
                return Err(Failure::Usage(format!("`flotilla automation list` has no such name: {name}")));
            }
            let names = if all { Vec::from_iter(known) } else { names };
            resume(&admin, list, &names).await
        }
    }
}

/// Each step can be repeated, also after the pauses have ended.
async fn resume(
    admin: &AdminConnectionArgs,
    list: AutomationPauseList,
    names: &[String],
) -> Result<(), Failure> {
    let ending = Vec::from_iter(list.pauses.into_iter().filter(|pause| names.contains(&pause.name)));
    let spaces: SpacesJson = admin::get_from_any_node(admin, AdminRequest::new_get("/v1/spaces")).await?;
    let is_restoring = spaces.spaces.iter().any(|space| space.name == RESTORE_SPACE);
    let is_unfinished =
        |reason| reason == PauseReason::GiveUp || (reason == PauseReason::Restore && is_restoring);
    if let Some(pause) = ending.iter().find(|pause| is_unfinished(pause.reason)) {
        return Err(Failure::Failed(format!(
            "{} would run on partial data, because {}: see `flotilla doctor`",
            pause.name, pause.reason
        )));
    }
    let (client, has_tokens) = (admin.nodes.connect().await?, names.iter().any(|name| name == TOKENS.name));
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
    let text = match resumed.is_empty() {
        true => "none of these was paused\n".to_owned(),
        false => format!("resumed: {}\n", resumed.join(", ")),
    };
    admin::print_response(admin, &json!({"resumed": resumed}).to_string(), || Ok(text))
}
