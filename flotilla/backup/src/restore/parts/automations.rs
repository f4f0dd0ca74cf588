//! Which automations a restore of parts pauses.
//!
//! A pause holds for the whole cluster, so a selected bucket or topic pauses none: its kind writes in a safe order. The exceptions are
//! `--paused`, and an old rule that could delete newer data which stays beside the backup's.

use crate::automation::rules::{RestoredRules, all_automations};
use crate::datasets::compare::{Comparison, DatasetChanges};
use crate::datasets::space_kind::SpaceKind;
use crate::error::Error;
use crate::restore::options::RestoreOptions;
use futures_util::TryStreamExt;
use service_host::dataset::{DataView, ItemFilter, ViewRecord};
use std::collections::BTreeSet;

/// The returning rules whose automations pause, and those automations that then wait for a review.
pub(super) async fn find_rules_to_pause(
    options: &RestoreOptions,
    comparison: &Comparison,
    backup: &dyn DataView,
    cluster: &dyn DataView,
) -> Result<(RestoredRules, BTreeSet<String>), Error> {
    let (mut rules, mut review) = (RestoredRules::new(), BTreeSet::new());
    let changed = Vec::from_iter(comparison.datasets.iter().filter(|dataset| dataset.counts.changes() > 0));
    for automation in all_automations() {
        let space = automation.space;
        let mut records = backup.scan(space, automation.prefix.as_bytes());
        while let Some(ViewRecord { key, value, .. }) = records.try_next().await? {
            let Some(rule) = automation.describe_rule(space, &key, &value) else { continue };
            let Some(dataset) = changed.iter().find(|dataset| brings_rule(dataset, space, &key)) else {
                continue;
            };
            let mut needs_review =
                automation.deletes_in.is_some() && !options.replaces && dataset.current_contents > 0;
            if needs_review && dataset.pair.source == dataset.pair.destination {
                let current = cluster.get(space, &key).await?;
                needs_review =
                    current.and_then(|it| automation.describe_rule(space, &key, &it.value)).as_ref()
                        != Some(&rule);
            }
            if needs_review
                || options.paused
                || options.is_whole()
                || dataset.pair.kind.name() == SpaceKind::NAME
            {
                rules.add(&automation, &rule);
            }
            review.extend(needs_review.then(|| automation.name.to_owned()));
        }
    }
    Ok((rules, review))
}

fn brings_rule(DatasetChanges { pair, .. }: &DatasetChanges, space: &str, key: &[u8]) -> bool {
    let has_rules = match pair.kind.name() {
        SpaceKind::NAME => pair.destination.dataset == space,
        _ => pair.source.items == ItemFilter::All,
    };
    has_rules && pair.kind.needs_key(Some(&pair.source), space, key)
}
