//! The requests that bring the cluster from what it has to what the files hold. No I/O.
//!
//! Their order makes every prefix safe: a manifest first lists old and new things, so none is forgotten; Alertmanagers and targets come
//! before the rules that need them; and deletions come last.

use super::inputs::ImportContents;
use super::manifest::{ImportManifest, ImportManifestList};
use crate::alerts::RuleFileSummary;
use common::btree::CollectBTree;
use serde_json::{Map, Value, json};
use service_host::html::url_encode;
use service_metrics_alerts::{Alertmanager, RuleDuration, RuleFile};
use std::collections::{BTreeMap, BTreeSet};

/// What the cluster has, as its routes show it.
#[derive(Default)]
pub(crate) struct ClusterContents {
    pub(crate) rule_files: Vec<RuleFileSummary>,
    pub(crate) targets: BTreeSet<String>,
    pub(crate) alerting: Map<String, Value>,
    pub(crate) manifests: ImportManifestList,
}

/// What the command line says about receivers. What it leaves out stays as it is, and an empty text removes a value.
#[derive(Default)]
pub(crate) struct ReceiverOptions {
    pub(crate) alertmanagers: Vec<String>,
    pub(crate) external_url: Option<String>,
    pub(crate) webhook: Option<String>,
    pub(crate) topic: Option<String>,
    pub(crate) repeat: Option<RuleDuration>,
}

#[derive(Default)]
pub(crate) struct ImportPlan {
    pub(crate) changes: Vec<ImportChange>,
    pub(crate) warnings: Vec<String>,
    /// Sentences about deletions that look like accidents.
    pub(crate) suspicious_deletions: Vec<String>,
}

/// What one path had brought, and what it brings now.
struct ManifestChange<'a> {
    path: &'a String,
    before: &'a ImportManifest,
    now: &'a ImportManifest,
    files: &'a ImportContents,
    cluster: &'a ClusterContents,
}

/// One request.
pub(crate) struct ImportChange {
    /// As in `rule file`. Empty for a manifest, which is not reported.
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) path: String,
    /// `None` for a deletion.
    pub(crate) body: Option<Value>,
    /// What it does, in the past tense; `None` if the route's dry run tells.
    pub(crate) effect: Option<&'static str>,
    /// The number of rules that it holds.
    pub(crate) rules: usize,
}

impl ImportPlan {
    pub(crate) fn new(
        mut files: ImportContents,
        cluster: &ClusterContents,
        receivers: &ReceiverOptions,
    ) -> Self {
        let (mut plan, empty) = (Self::default(), ImportManifest::default());
        let stored = |path: &str| cluster.manifests.imports.get(path).unwrap_or(&empty);
        let before = files.manifests.keys().fold(empty.clone(), |all, path| all.union(stored(path)));
        // A job that cannot be converted this time keeps its target.
        for (path, manifest) in &mut files.manifests {
            manifest.targets.extend(&stored(path).targets & &files.job_names);
        }
        let interim = files.manifests.iter().map(|(path, now)| (path, now.union(stored(path)))).collect_map();
        for (path, manifest) in interim.iter().filter(|(path, manifest)| *manifest != stored(path)) {
            plan.put_manifest(path, manifest);
        }
        let has_alertmanagers = plan.put_alerting(&files, &before, cluster, receivers);
        for (name, target) in &files.targets {
            let effect = Some(if cluster.targets.contains(name) { "replaced" } else { "created" });
            plan.changes.push(ImportChange {
                effect,
                ..ImportChange::new("target", "targets", name, Some(target.clone()))
            });
        }
        plan.put_rule_files(&files.rule_files, cluster, receivers, has_alertmanagers);

        let others =
            cluster.manifests.imports.iter().filter(|(path, _)| !files.manifests.contains_key(*path));
        let kept = others
            .map(|(_, manifest)| manifest)
            .chain(files.manifests.values())
            .fold(empty.clone(), |all, it| all.union(it));
        let is_removed =
            |name: &&String| before.rule_files.contains(*name) && !kept.rule_files.contains(*name);
        let removed = cluster.rule_files.iter().map(|file| &file.name).filter(is_removed);
        let removed = removed.filter(|name| !files.rule_files.contains_key(*name)).collect_set();
        plan.changes
            .extend(removed.iter().map(|name| ImportChange::new("rule file", "rule-files", name, None)));
        let removed_targets = &(&before.targets - &kept.targets) & &cluster.targets;
        plan.changes
            .extend(removed_targets.iter().map(|name| ImportChange::new("target", "targets", name, None)));
        for (path, now) in &files.manifests {
            let change = ManifestChange { path, before: stored(path), now, files: &files, cluster };
            plan.suspicious_deletions.extend(change.suspicious_deletions(&removed, &removed_targets));
            plan.warnings
                .extend(change.kept_by_others().into_iter().chain(change.missing_receivers(receivers)));
        }
        for (path, manifest) in files.manifests.iter().filter(|(path, manifest)| interim[path] != **manifest)
        {
            plan.put_manifest(path, manifest);
        }
        plan.warn_of_copies(&files.rule_files, cluster, &removed);
        plan
    }

    fn put_manifest(&mut self, path: &str, manifest: &ImportManifest) {
        self.changes.push(ImportChange {
            effect: Some("noted"),
            ..ImportChange::new("", "imports", path, Some(json!(manifest)))
        });
    }

    /// Sets the fields that the files or options have, and clears those that the files had. True if there are Alertmanagers then.
    fn put_alerting(
        &mut self,
        files: &ImportContents,
        before: &ImportManifest,
        cluster: &ClusterContents,
        receivers: &ReceiverOptions,
    ) -> bool {
        let mut given = files.alerting.clone();
        if !receivers.alertmanagers.is_empty() {
            let urls = receivers.alertmanagers.iter().filter(|url| !url.is_empty());
            let list =
                Vec::from_iter(urls.map(|url| Alertmanager { url: url.clone(), ..Alertmanager::default() }));
            given.insert("alertmanagers".to_owned(), json!(list));
        }
        given.extend(
            receivers.external_url.as_ref().map(|url| ("external_url".to_owned(), json!(unless_empty(url)))),
        );
        let is_needed = !given.is_empty() || !before.alerting.is_empty();
        let mut config = cluster.alerting.clone();
        config.retain(|field, _| !before.alerting.contains(field));
        config.extend(given);
        let has_alertmanagers =
            config.get("alertmanagers").and_then(Value::as_array).is_some_and(|list| !list.is_empty());
        if is_needed {
            let change = ImportChange::new("settings", "", "alerting", Some(config.into()));
            self.changes.push(ImportChange { path: "/alerting".to_owned(), ..change });
        }
        has_alertmanagers
    }

    fn put_rule_files(
        &mut self,
        files: &BTreeMap<String, RuleFile>,
        cluster: &ClusterContents,
        receivers: &ReceiverOptions,
        has_alertmanagers: bool,
    ) {
        let (stored, mut unheard) =
            (cluster.rule_files.iter().map(|file| (&file.name, file)).collect_map(), 0);
        for (name, file) in files {
            let stored = stored.get(name);
            let repeat = receivers.repeat.or_else(|| stored?.repeat);
            let file = RuleFile {
                webhook: receivers
                    .webhook
                    .as_ref()
                    .map_or_else(|| stored?.webhook.clone(), |url| unless_empty(url)),
                topic: receivers
                    .topic
                    .as_ref()
                    .map_or_else(|| stored?.topic.clone(), |topic| unless_empty(topic)),
                repeat: repeat.filter(|repeat| *repeat > RuleDuration::default()),
                ..file.clone()
            };
            if !has_alertmanagers && file.webhook.is_none() && file.topic.is_none() {
                unheard += file
                    .groups
                    .iter()
                    .flat_map(|group| &group.rules)
                    .filter(|rule| rule.alert.is_some())
                    .count();
            }
            let change = ImportChange::new("rule file", "rule-files", name, Some(json!(file)));
            self.changes.push(ImportChange { rules: file.rule_count(), ..change });
        }
        if unheard > 0 {
            self.warnings.push(format!("alerting rules that notify nobody: {unheard}; --alertmanager, --webhook and --topic name receivers"));
        }
    }

    /// A file that was moved would run twice.
    fn warn_of_copies(
        &mut self,
        files: &BTreeMap<String, RuleFile>,
        cluster: &ClusterContents,
        removed: &BTreeSet<&String>,
    ) {
        let identity = |name: &str, groups: Vec<String>, rules| {
            (name.rsplit('/').next().map(str::to_owned), groups, rules)
        };
        let others = cluster
            .rule_files
            .iter()
            .filter(|file| !files.contains_key(&file.name) && !removed.contains(&file.name));
        let others = others
            .map(|file| (identity(&file.name, file.groups.clone(), file.rules), &file.name))
            .collect_map();
        for (name, file) in files {
            let groups = file.groups.iter().map(|group| group.name.clone()).collect();
            self.warnings.extend(others.get(&identity(name, groups, file.rule_count())).map(|other| {
                format!("{name} looks like {other}, which stays; if it was moved, use --root or `flotilla metrics rule-file delete`")
            }));
        }
    }
}

impl ManifestChange<'_> {
    /// A failed template, a typo, a missing volume or another repository with the same layout would cause these.
    fn suspicious_deletions(
        &self,
        removed: &BTreeSet<&String>,
        removed_targets: &BTreeSet<String>,
    ) -> Vec<String> {
        let Self { path, before, now, files, cluster } = *self;
        let loses_files = before.rule_files.iter().any(|name| removed.contains(name));
        let emptied =
            cluster.rule_files.iter().filter(|file| file.rules > 0).map(|file| &file.name).filter(|name| {
                *name == path
                    || now.rule_files.contains(*name)
                    || (before.rule_files.contains(*name) && removed.contains(name))
            });
        let emptied = emptied.chain(before.resource_files.iter().filter(|_| loses_files));
        let mut sentences = Vec::from_iter(
            emptied
                .filter(|name| files.files_without_rules.contains(*name))
                .map(|name| format!("{name} had rules, and now is empty or not recognized as a rule file")),
        );
        let keeps_nothing =
            before.rule_files.is_disjoint(&now.rule_files) && before.targets.is_disjoint(&now.targets);
        let loses_settings = !before.alerting.is_empty() && *now == ImportManifest::default();
        if keeps_nothing && (loses_files || loses_settings || !before.targets.is_disjoint(removed_targets)) {
            sentences.push(format!(
                "{path} has none of the rule files and targets of its last import; if that came from another repository, use --prefix"
            ));
        }
        sentences
    }

    /// Sentences about what has left the path and goes on running.
    fn kept_by_others(&self) -> Vec<String> {
        let Self { path, before, now, files, cluster } = *self;
        let left_files = cluster.rule_files.iter().map(|file| &file.name);
        let left_files = left_files
            .filter(|name| before.rule_files.contains(*name) && !files.rule_files.contains_key(*name))
            .cloned()
            .collect_set();
        let left_targets = &(&before.targets - &now.targets) & &cluster.targets;
        let mut sentences = Vec::new();
        for (other, manifest) in
            cluster.manifests.imports.iter().filter(|(other, _)| !files.manifests.contains_key(*other))
        {
            let kept = left_files
                .intersection(&manifest.rule_files)
                .chain(left_targets.intersection(&manifest.targets));
            sentences.extend(kept.map(|name| {
                format!("{name} has left {path}, but stays because the import of {other} has it too")
            }));
        }
        sentences
    }

    /// Sentences about new files that lack the receivers of the earlier ones. They cannot inherit a webhook, whose URL is never shown.
    fn missing_receivers(&self, receivers: &ReceiverOptions) -> Vec<String> {
        let Self { path, before, now, cluster, .. } = *self;
        let earlier = || cluster.rule_files.iter().filter(|file| before.rule_files.contains(&file.name));
        let stored = cluster.rule_files.iter().map(|file| &file.name).collect_set();
        let options = [
            ("webhook", receivers.webhook.is_none() && earlier().any(|file| file.webhook.is_some())),
            ("topic", receivers.topic.is_none() && earlier().any(|file| file.topic.is_some())),
        ];
        let mut sentences = Vec::new();
        for (option, _) in options.into_iter().filter(|(_, is_missing)| *is_missing) {
            sentences.extend(now.rule_files.iter().filter(|name| !stored.contains(name)).map(|name| {
                format!("{name} is new and has no {option}, unlike earlier files of {path}; import again with --{option}")
            }));
        }
        sentences
    }
}

impl ImportChange {
    fn new(kind: &'static str, collection: &str, name: &str, body: Option<Value>) -> Self {
        let (path, effect) =
            (format!("/{collection}/{}", url_encode(name)), body.is_none().then_some("deleted"));
        Self { kind, name: name.to_owned(), path, body, effect, rules: 0 }
    }
}

fn unless_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}
