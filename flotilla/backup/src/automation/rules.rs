//! Finds the rules of automations among the keys that a restore or a give-up brings back.

use super::pauses::BACKUP_PRUNING;
use super::schedules::BACKUP_SCHEDULES;
use super::tokens::{INACTIVE_TOKENS, TOKENS};
use crate::error::Result;
use client::{Client, Range};
use common::btree::CollectBTree;
use proto::CLIENTS_PAUSE;
use raftstore::mutation::{Mutation, is_on};
use service_catalog::{all_data_kinds, all_services};
use service_host::{Automation, LostShards};
use service_recipes::missing_space_as_empty;
use std::collections::{BTreeMap, BTreeSet};

/// See the module.
pub(crate) struct RestoredRules {
    declared: Vec<Automation>,
    /// What users call the rules, by the name of their automation.
    rules: BTreeMap<&'static str, BTreeSet<String>>,
}

impl RestoredRules {
    pub(crate) fn new() -> Self {
        Self { declared: all_automations(), rules: BTreeMap::new() }
    }

    /// Sees a key that returns.
    pub(crate) fn collect(&mut self, space: &str, key: &[u8], value: &[u8]) {
        for automation in &self.declared {
            if let Some(rule) = automation.describe_rule(space, key, value) {
                self.rules.entry(automation.name).or_default().insert(rule);
            }
        }
    }

    /// Adds what acts in place of rules that the `lost` shards may have had.
    pub(crate) fn collect_fallbacks(&mut self, lost: &LostShards, has_space: impl Fn(&str) -> bool) {
        for automation in self.declared.iter().filter(|it| has_space(it.space) && lost.contain(it.prefix)) {
            if let Some(fallback) = automation.fallback {
                self.rules.entry(automation.name).or_default().insert(fallback.to_owned());
            }
        }
    }

    pub(crate) fn add(&mut self, automation: &Automation, rule: &str) {
        self.rules.entry(automation.name).or_default().insert(rule.to_owned());
    }

    /// For an automation whose keys are left out after all.
    pub(crate) fn remove(&mut self, automation: &Automation) {
        self.rules.remove(automation.name);
    }

    /// Adds the rules of `other`.
    pub(crate) fn extend(&mut self, other: &Self) {
        for (name, rules) in &other.rules {
            self.rules.entry(name).or_default().extend(rules.iter().cloned());
        }
    }

    /// The automations to pause.
    pub(crate) fn names(&self) -> BTreeSet<String> {
        self.rules.keys().copied().chain([BACKUP_PRUNING]).map(str::to_owned).collect_set()
    }

    /// Those that delete data, each with the space of that data.
    pub(crate) fn deleting(&self) -> Vec<(&'static str, &'static str)> {
        if is_on(Mutation::ResumeDeletingRules) {
            return Vec::new();
        }
        let returning = self.declared.iter().filter(|it| self.rules.contains_key(it.name));
        returning.filter_map(|it| Some((it.name, it.deletes_in?))).collect()
    }

    /// The rules in a cluster of the paused automations `names`.
    pub(super) async fn read_waiting(
        client: &Client,
        names: &[String],
    ) -> Result<BTreeMap<String, BTreeSet<String>>> {
        let mut found = names.iter().map(|name| (name.clone(), BTreeSet::new())).collect_map();
        // The valid tokens are the cluster's own.
        for automation in all_automations().iter().filter(|it| it.prefix != TOKENS.prefix) {
            let Some(rules) = found.get_mut(automation.name) else { continue };
            let space = client.space(automation.space);
            let mut pages = space.scan(Range::prefix(automation.prefix));
            while let Some(page) = missing_space_as_empty(pages.next_page().await)? {
                let records = page.records.iter();
                rules.extend(
                    records.filter_map(|it| automation.describe_rule(automation.space, &it.key, &it.value)),
                );
            }
        }
        Ok(found)
    }

    /// The `heading` and a line for each rule; nothing without rules.
    pub(crate) fn describe(&self, heading: &str) -> String {
        match self.rules.is_empty() {
            true => String::new(),
            false => {
                format!("{heading}\n{}", format_rules(self.rules.iter().map(|(name, rules)| (*name, rules))))
            }
        }
    }
}

/// The heading of rules that act again when their procedure ends.
pub(crate) const PAUSED_MEANWHILE: &str = "These rules return, and their automations are paused meanwhile:";

pub(super) fn format_rules<'a>(automations: impl Iterator<Item = (&'a str, &'a BTreeSet<String>)>) -> String {
    let mut text = String::new();
    for (name, rules) in automations {
        if rules.is_empty() {
            text.push_str(&format!("  {name}\n"));
        }
        text.extend(rules.iter().map(|rule| format!("  {name}: {}\n", rule.replace(char::is_control, " "))));
    }
    text
}

pub(super) fn automation_names() -> BTreeSet<String> {
    all_automations()
        .into_iter()
        .map(|it| it.name)
        .chain([BACKUP_PRUNING, CLIENTS_PAUSE])
        .map(str::to_owned)
        .collect_set()
}

pub(crate) fn all_automations() -> Vec<Automation> {
    let of_kinds = all_data_kinds().into_iter().flat_map(|kind| kind.automations());
    let of_services = all_services().into_iter().flat_map(|service| service.automations());
    of_kinds.chain(of_services).chain([TOKENS, INACTIVE_TOKENS, BACKUP_SCHEDULES]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use service_host::SETTINGS_SPACE;

    /// A user's key is no rule. A setting is one, and so is its loss, after which the nodes' shorter retention would apply.
    #[test]
    fn returning_and_lost_settings_are_rules() {
        let mut rules = RestoredRules::new();
        rules.collect("default", b"{settings}/cluster/days", b"7");
        rules.collect(SETTINGS_SPACE, b"{settings}/cluster/days", b"null");
        assert_eq!(rules.describe(PAUSED_MEANWHILE), "");
        rules.collect_fallbacks(&LostShards::new([proto::ShardId(0)].into_iter().collect(), 1), |_| true);
        assert_eq!(rules.deleting(), [("retention", SETTINGS_SPACE)]);
        rules.collect(SETTINGS_SPACE, b"{settings}/cluster/days", b"7");
        assert!(rules.describe(PAUSED_MEANWHILE).contains("\n  retention: days = 7\n"));
    }

    /// The controller takes every name.
    #[test]
    fn names_are_valid() {
        assert!(automation_names().iter().all(|name| proto::is_space_name(name)));
    }
}
