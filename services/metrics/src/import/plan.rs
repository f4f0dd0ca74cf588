//! The requests that bring the cluster from what it has to what the files hold. No I/O.
//!
//! Their order makes every prefix safe: a manifest first lists old and new things, so none is forgotten; Alertmanagers and targets come
//! before the rules that need them; and deletions come last.

use super::inputs::ImportContents;
use super::manifest::{ImportManifest, ImportManifestList};
use crate::alerts::{Alertmanager, RuleDuration, RuleFile, RuleFileSummary};
use serde_json::{Map, Value, json};
use service_host::html::url_encode;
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
        let interim =
            BTreeMap::from_iter(files.manifests.iter().map(|(path, now)| (path, now.union(stored(path)))));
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
        let removed = BTreeSet::from_iter(removed.filter(|name| !files.rule_files.contains_key(*name)));
        plan.changes
            .extend(removed.iter().map(|name| ImportChange::new("rule file", "rule-files", name, None)));
        for name in &(&before.targets - &kept.targets) & &cluster.targets {
            plan.changes.push(ImportChange::new("target", "targets", &name, None));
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
            (BTreeMap::from_iter(cluster.rule_files.iter().map(|file| (&file.name, file))), 0);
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
        let others = BTreeMap::from_iter(
            others.map(|file| (identity(&file.name, file.groups.clone(), file.rules), &file.name)),
        );
        for (name, file) in files {
            let groups = file.groups.iter().map(|group| group.name.clone()).collect();
            self.warnings.extend(others.get(&identity(name, groups, file.rule_count())).map(|other| {
                format!("{name} looks like {other}, which stays; if it was moved, use --root or `flotilla metrics rule-file delete`")
            }));
        }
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
