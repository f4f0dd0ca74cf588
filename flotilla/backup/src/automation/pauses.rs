//! Pauses and resumes automations for a restore or a give-up.

use crate::commands::admin::{self, AdminConnectionArgs, AdminRequest};
use serde_json::json;
use service_cli::nodes::REQUEST_TIMEOUT;
use service_cli::terminal::print_stderr;
use service_cli::{Failure, NodesFlag};
use service_host::{AutomationPause, AutomationPauseList, PauseReason};
use std::collections::BTreeSet;

/// The automation of `flotilla backup --keep`. Backups of partial data must not displace whole ones, so every procedure pauses it.
pub(crate) const BACKUP_PRUNING: &str = "backup-pruning";

/// The pauses of one procedure. In a cluster whose level has none, it changes nothing.
pub(crate) struct PauseClient {
    admin: AdminConnectionArgs,
    reason: PauseReason,
    /// `--paused`.
    keeps_all_paused: bool,
    pub(crate) is_supported: bool,
}

impl PauseClient {
    /// # Errors
    /// Also if the cluster cannot keep anything paused, and is asked to.
    pub(crate) async fn connect(
        nodes: &NodesFlag,
        reason: PauseReason,
        keeps_all_paused: bool,
    ) -> Result<Self, Failure> {
        let admin = AdminConnectionArgs::for_nodes(nodes.clone(), REQUEST_TIMEOUT);
        let is_supported = fetch_pauses(&admin).await?.is_supported;
        if keeps_all_paused && !is_supported {
            return Err(Failure::Failed(
                "--paused needs nodes of this release, and `flotilla upgrade finish`".to_owned(),
            ));
        }
        Ok(Self { admin, reason, keeps_all_paused, is_supported })
    }

    /// Pauses the automations `names` for the procedure, and those among them that need `review` until an operator resumes them.
    pub(crate) async fn pause(
        &self,
        names: &BTreeSet<String>,
        review: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        if !self.is_supported {
            return Ok(());
        }
        let held = names.iter().filter(|name| self.keeps_all_paused || review.contains(*name));
        let mut add = self.own_pauses(names);
        add.extend(held.map(|name| AutomationPause::new(name, PauseReason::Review)));
        change_pauses(&self.admin, &add, &[]).await
    }

    /// Ends the pauses that were only for the procedure.
    pub(crate) async fn resume(&self, names: &BTreeSet<String>) -> Result<(), Failure> {
        if !self.is_supported {
            return Ok(());
        }
        change_pauses(&self.admin, &[], &self.own_pauses(names)).await
    }

    /// Names what stays paused after the procedure, and returns it.
    pub(crate) async fn report_held(&self) -> Result<AutomationPauseList, Failure> {
        let mut held = fetch_pauses(&self.admin).await?;
        held.pauses.retain(|pause| pause.reason == PauseReason::Review);
        if !held.pauses.is_empty() {
            let names = Vec::from_iter(held.pauses.iter().map(|pause| pause.name.as_str())).join(" ");
            print_stderr(&format!(
                "Automations stay paused. Check their rules, then run `flotilla automation resume {names}`.\n"
            ));
        }
        Ok(held)
    }

    fn own_pauses(&self, names: &BTreeSet<String>) -> Vec<AutomationPause> {
        names.iter().map(|name| AutomationPause::new(name, self.reason)).collect()
    }
}

/// Whether old backups may be deleted; warns if not. Call it after the new one was taken.
pub(crate) async fn may_prune_backups(nodes: &NodesFlag) -> Result<bool, Failure> {
    let admin = AdminConnectionArgs::for_nodes(nodes.clone(), REQUEST_TIMEOUT);
    let is_paused = fetch_pauses(&admin).await?.contains(BACKUP_PRUNING);
    if is_paused {
        tracing::warn!("old backups stay until `flotilla automation resume {BACKUP_PRUNING}`");
    }
    Ok(!is_paused)
}

pub(super) async fn fetch_pauses(admin: &AdminConnectionArgs) -> Result<AutomationPauseList, Failure> {
    let request = AdminRequest::new_get(AutomationPauseList::PATH).with_param("refresh", true);
    admin::get_if_served(admin, request).await.map(Option::unwrap_or_default)
}

pub(super) async fn change_pauses(
    admin: &AdminConnectionArgs,
    add: &[AutomationPause],
    remove: &[AutomationPause],
) -> Result<(), Failure> {
    let request = AdminRequest::new_post(AutomationPauseList::PATH, json!({"add": add, "remove": remove}));
    let changed = admin::send_admin_request(admin, &request).await;
    changed.map(drop).map_err(|why| Failure::Failed(format!("cannot pause or resume automations: {why}")))
}
