//! The spaces that a restore writes to. Their rules (limits and access) stay in force, because the nodes exempt the restore's requests.
//!
//! Nodes below level 5 cannot, so there the rules are lifted while it runs. They are recorded first and reinstated however the restore
//! ends; after a kill, the next restore does so. Changes that others made to a space meanwhile are left alone.

use super::admin_fence::fence_admin_calls;
use super::checkpoint::{self, PreRestoreState, RestoreOwnershipClaim};
use crate::automation::pauses::BACKUP_PRUNING;
use crate::cluster::admin::{AdminClient, DEFAULT_TIMEOUT};
use crate::cluster::connector::{AdminCall, Context};
use crate::cluster::space_list::fetch_latest_spaces;
use crate::error::Error;
use client::Client;
use kvserver::service::{MapChangeResponseJson, NewSpaceJson, SpaceChangeJson, SpaceJson};
use serde_json::json;

/// Lifts and reinstates the rules of the spaces being restored.
pub(super) struct SpaceRuleLifter {
    admin: AdminClient,
    client: Client,
    /// The spaces when the command began.
    existing: Vec<SpaceJson>,
    before: PreRestoreState,
    run: RestoreOwnershipClaim,
    /// Those that were given the backup's rules.
    settled: Vec<SpaceJson>,
}

impl SpaceRuleLifter {
    /// `there` lists the existing spaces; `before` has the rules that an earlier restore lifted.
    pub(super) fn new(
        context: &Context,
        client: Client,
        there: Vec<SpaceJson>,
        mut before: PreRestoreState,
        run: RestoreOwnershipClaim,
    ) -> Self {
        // If the space has rules, they were set after that restore.
        before.spaces.retain(|space| find_space(&there, &space.name).is_some_and(is_unrestricted));
        let admin = AdminClient::new(context, DEFAULT_TIMEOUT);
        Self { admin, client, existing: there, before, run, settled: Vec::new() }
    }

    /// Takes over the restore from any previous run, and fences all later changes of spaces.
    ///
    /// # Errors
    /// As [`RestoreOwnershipClaim::take_over_restore`].
    pub(super) async fn take_over_restore(&mut self) -> Result<RestoreOwnershipClaim, Error> {
        self.run.take_over_restore().await?;
        self.admin.context = fence_admin_calls(&self.admin.context, &self.run);
        Ok(self.run.clone())
    }

    /// Creates the missing spaces with the backup's rules. The others keep theirs until the end.
    pub(super) async fn create_spaces(&mut self, wanted: &[&SpaceJson]) -> Result<(), Error> {
        if self.has_pending_spaces() {
            self.reinstate_previous_rules().await;
            self.existing = self.list_spaces().await?;
        }
        for space in wanted.iter().filter(|space| find_space(&self.existing, &space.name).is_none()) {
            create_space(&self.admin, space).await?;
        }
        Ok(())
    }

    /// Creates the backup's spaces and lifts their rules.
    pub(super) async fn create_spaces_without_rules(&mut self, wanted: &[&SpaceJson]) -> Result<(), Error> {
        self.before.spaces =
            rules_to_reinstate(&self.existing, wanted, std::mem::take(&mut self.before.spaces));
        self.before.save_prior_state(&self.run).await?;
        for SpaceJson { name, .. } in &self.before.spaces {
            self.admin.context.observer.warn(&format!(
                "the rules of the space {name} are lifted for the restore, because the cluster's upgrade is not finished"
            ));
        }
        for space in wanted {
            match find_space(&self.existing, &space.name) {
                None => create_unrestricted_space(&self.admin, &space.name).await?,
                Some(known) if !is_unrestricted(known) => {
                    set_limits_and_access(&self.admin, &unrestricted_space_json(&space.name)).await?
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    /// Applies the backup's rules permanently.
    pub(super) async fn apply_backup_rules(&mut self, wanted: &[&SpaceJson]) -> Result<(), Error> {
        let existing = &self.existing;
        let had_rules = |name: &str| find_space(existing, name).is_some_and(|it| !is_unrestricted(it));
        for space in wanted.iter().filter(|space| !is_unrestricted(space) || had_rules(&space.name)) {
            self.settled.push((*space).clone());
            set_limits_and_access(&self.admin, space).await?;
        }
        self.before.spaces.clear();
        Ok(())
    }

    /// Ends the restore by removing its space.
    ///
    /// # Errors
    /// If the removal is not confirmed.
    pub(super) async fn remove_restore_space(&self) -> Result<(), Error> {
        // A run that was superseded before this step must not report success.
        self.run.check_ownership().await?;
        let removal = AdminCall::delete(format!("/v1/spaces/{}", checkpoint::SPACE));
        let Err(failure) = self.admin.fetch::<MapChangeResponseJson>(removal).await else {
            return Ok(());
        };
        // The removal may have succeeded even if its reply was lost. A space with another id is a later restore's.
        let own_id = find_space(&self.existing, checkpoint::SPACE).map(|space| space.id);
        match self.list_spaces().await {
            Ok(there) if find_space(&there, checkpoint::SPACE).is_none_or(|it| Some(it.id) != own_id) => {
                Ok(())
            }
            _ => Err(failure),
        }
    }

    async fn list_spaces(&self) -> Result<Vec<SpaceJson>, Error> {
        Ok(fetch_latest_spaces(&self.client, &self.admin.context).await?)
    }

    /// Excludes spaces that others have changed from reinstatement, or all if another run has taken over.
    async fn exclude_changed_spaces(&mut self) -> Result<(), Error> {
        let there = self.list_spaces().await?;
        let settled = &self.settled;
        let is_as_left = |space: &SpaceJson| {
            let given = find_space(settled, &space.name);
            is_unrestricted(space) || given.is_some_and(|given| rules_of(given) == rules_of(space))
        };
        self.before.spaces.retain(|space| find_space(&there, &space.name).is_some_and(is_as_left));
        if !self.run.still_owns_restore().await? {
            self.before.spaces.clear();
        }
        Ok(())
    }

    /// Reinstates the previous rules. Spaces not done remain in [`spaces_with_lifted_rules`](Self::spaces_with_lifted_rules), even if this future is dropped.
    pub(super) async fn reinstate_previous_rules(&mut self) {
        if let Err(error) = self.exclude_changed_spaces().await {
            tracing::debug!(%error, "cannot determine which spaces need their rules back");
            return;
        }
        let mut at = 0;
        while let Some(space) = self.before.spaces.get(at) {
            let ruled = set_limits_and_access(&self.admin, space).await;
            match ruled {
                Ok(()) => drop(self.before.spaces.remove(at)),
                Err(error) => {
                    tracing::debug!(space = space.name, %error, "a space stays open");
                    at += 1;
                }
            }
        }
        if let Err(error) = self.before.save_prior_state(&self.run).await {
            tracing::debug!(%error, "cannot record which spaces have their rules back");
        }
    }

    /// The spaces still without their rules.
    pub(super) fn spaces_with_lifted_rules(&self) -> &[SpaceJson] {
        &self.before.spaces
    }

    pub(super) fn has_pending_spaces(&self) -> bool {
        !self.before.spaces.is_empty()
    }
}

/// Records the start of a restore; returns false if another command did so first.
pub(super) async fn try_record_restore_start(
    context: &Context,
    id: &str,
    client: &Client,
    before: &PreRestoreState,
) -> Result<bool, Error> {
    create_unrestricted_space(&AdminClient::new(context, DEFAULT_TIMEOUT), checkpoint::SPACE).await?;
    checkpoint::try_create_checkpoint(client, id, before)
        .await
        .inspect_err(|_| warn_of_unfinished_restore(context))
}

pub(super) fn warn_of_unfinished_restore(context: &Context) {
    context.observer.warn(&format!(
        "no restore point or backup is taken while a restore is unfinished: if it cannot be resumed, run `flotilla space delete {} \
         --yes`. Old backups and points then pile up, so that you can still go back, until you run `flotilla automation resume \
         {BACKUP_PRUNING}`; `flotilla automation list` shows what else is paused",
        checkpoint::SPACE
    ));
}

/// Creates a space without rules.
async fn create_unrestricted_space(admin: &AdminClient, name: &str) -> Result<(), Error> {
    create_space(admin, &unrestricted_space_json(name)).await
}

pub(super) async fn create_space(admin: &AdminClient, space: &SpaceJson) -> Result<(), Error> {
    let SpaceJson { name, access, keys_max, bytes_max, value_bytes_max, .. } = space.clone();
    let new = NewSpaceJson { name, access, keys_max, bytes_max, value_bytes_max };
    match admin.fetch::<MapChangeResponseJson>(AdminCall::post("/v1/spaces", json!(new))).await {
        Ok(_) => Ok(()),
        // A service or another restore may have created it meanwhile.
        Err(_) => set_limits_and_access(admin, space).await,
    }
}

/// Sets a space's limits and access.
async fn set_limits_and_access(admin: &AdminClient, space: &SpaceJson) -> Result<(), Error> {
    let asking = AdminCall::put(format!("/v1/spaces/{}", space.name), json!(rules_of(space)));
    admin.fetch::<MapChangeResponseJson>(asking).await.map(drop)
}

fn rules_of(space: &SpaceJson) -> SpaceChangeJson {
    SpaceChangeJson {
        access: Some(space.access),
        keys_max: Some(space.keys_max),
        bytes_max: Some(space.bytes_max),
        value_bytes_max: Some(space.value_bytes_max),
    }
}

fn find_space<'a>(spaces: &'a [SpaceJson], name: &str) -> Option<&'a SpaceJson> {
    spaces.iter().find(|space| space.name == name)
}

fn unrestricted_space_json(name: &str) -> SpaceJson {
    SpaceJson { name: name.to_owned(), ..SpaceJson::default() }
}

/// Whether a space has no rules.
fn is_unrestricted(space: &SpaceJson) -> bool {
    rules_of(space) == rules_of(&SpaceJson::default())
}

/// The rules to reinstate after an interruption: those `left` by an earlier restore, else the existing space's, else the
/// backup's.
fn rules_to_reinstate(there: &[SpaceJson], wanted: &[&SpaceJson], left: Vec<SpaceJson>) -> Vec<SpaceJson> {
    let others = wanted.iter().filter(|space| find_space(&left, &space.name).is_none());
    let others = others.map(|space| find_space(there, &space.name).unwrap_or(space));
    let others: Vec<SpaceJson> = others.filter(|space| !is_unrestricted(space)).cloned().collect();
    [left, others].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limited(name: &str, keys_max: u64) -> SpaceJson {
        SpaceJson { keys_max: Some(keys_max), ..unrestricted_space_json(name) }
    }

    /// After an interruption a space gets its earlier rules, or the backup's if it is new; one without rules gets none.
    #[test]
    fn old_rules_are_known() {
        let there = [limited("limited", 1), unrestricted_space_json("left"), unrestricted_space_json("open")];
        let wanted = ["limited", "left", "open", "new"].map(|name| limited(name, 9));
        let wanted: Vec<&SpaceJson> = wanted.iter().collect();
        let rules = rules_to_reinstate(&there, &wanted, vec![limited("left", 2)]);
        assert_eq!(rules, [limited("left", 2), limited("limited", 1), limited("new", 9)]);
    }
}
