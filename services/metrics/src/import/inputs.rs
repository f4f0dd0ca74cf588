//! Finds and reads the files of an import, and tells their kinds apart. It never contacts the cluster.

use super::alerting_section::convert_alerting;
use super::manifest::ImportManifest;
use super::rule_groups::{GroupDefaults, convert_groups, duration, name_remaining_keys};
use super::scrape_jobs::scalars::{list, mapping, texts};
use super::scrape_jobs::{convert_scrape_jobs, target_name};
use super::yaml::parse_documents;
use common::btree::CollectBTree;
use common::glob;
use common::text::read_text_file;
use serde_json::{Map, Value};
use service_metrics_alerts::{QueryLanguage, RuleDuration, RuleFile};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Component, Path, PathBuf};

const FILE_BYTES_MAX: usize = 16 << 20;

/// Those of the files in a folder that are read, in any case.
const EXTENSIONS: [&str; 3] = ["yml", "yaml", "rules"];

const RESOURCE_KIND: &str = "PrometheusRule";

/// The keys of a `prometheus.yml` that are applied.
const CONFIG_KEYS: [&str; 5] = ["global", "alerting", "rule_files", "scrape_configs", "scrape_config_files"];

#[derive(Default)]
pub(crate) struct ReadOptions {
    /// Paths within this folder are named relative to it, and all others by their absolute form.
    pub(crate) root: Option<PathBuf>,
    /// Stands before relative names and those of PrometheusRules.
    pub(crate) prefix: Option<String>,
    /// That of all rule files; by default their queries decide.
    pub(crate) language: Option<QueryLanguage>,
}

/// What the files hold.
#[derive(Default)]
pub(crate) struct ImportContents {
    pub(super) rule_files: BTreeMap<String, RuleFile>,
    pub(super) targets: BTreeMap<String, Value>,
    /// Fields of `PUT /v1/metrics/alerting`.
    pub(super) alerting: Map<String, Value>,
    /// By the names of the given paths.
    pub(super) manifests: BTreeMap<String, ImportManifest>,
    /// The targets of all jobs, also of those that cannot be converted.
    pub(super) job_names: BTreeSet<String>,
    /// Sentences about what is left out although it is valid.
    pub(crate) unapplied: Vec<String>,
    /// Sentences about the rules, groups and jobs that are left out as invalid.
    pub(crate) invalid: Vec<String>,
    /// Sentences about files that cannot be used at all.
    pub(crate) errors: Vec<String>,
    /// The files in folders that hold no rules.
    pub(crate) passed_over: usize,
    /// The names of those, and of empty files.
    pub(super) files_without_rules: BTreeSet<String>,
}

struct InputReader<'a> {
    paths: &'a [PathBuf],
    options: &'a ReadOptions,
    contents: ImportContents,
    /// That of the path which is being read.
    manifest: ImportManifest,
    /// The file that each rule file was read from.
    origins: BTreeMap<String, String>,
    has_config: bool,
}

impl ImportContents {
    /// Blocks.
    pub(crate) fn read(paths: &[PathBuf], options: &ReadOptions) -> Self {
        let (contents, manifest, origins) = Default::default();
        let mut reader = InputReader { paths, options, contents, manifest, origins, has_config: false };
        for path in paths {
            let (name, result) = (reader.name_of(path), reader.read_path(path));
            reader.note_error(path, result);
            reader.manifest.rule_files.remove(&name);
            reader.contents.manifests.insert(name, std::mem::take(&mut reader.manifest));
        }
        reader.contents
    }
}

impl InputReader<'_> {
    fn read_path(&mut self, path: &Path) -> Result<(), String> {
        if path.is_dir() {
            return self.read_folder(path);
        }
        match &read_documents(path)?[..] {
            [config] if is_config(config) => self.read_config(path, config),
            documents => self.expect_rules(path, documents, None),
        }
    }

    fn read_folder(&mut self, folder: &Path) -> Result<(), String> {
        for path in expand_pattern(&folder.join("**/*"))? {
            let extension = path.extension().unwrap_or_default();
            if EXTENSIONS.iter().any(|known| extension.eq_ignore_ascii_case(known)) {
                let result =
                    read_documents(&path).and_then(|documents| self.read_rules(&path, &documents, None));
                self.contents.passed_over += usize::from(result == Ok(false));
                self.note_error(&path, result.map(drop));
            } else if extension.eq_ignore_ascii_case("json")
                && is_json_with_rules(&path)
                && !self.paths.iter().any(|given| normalize(given) == normalize(&path))
            {
                // It may be what a YAML file beside it was generated from.
                self.contents
                    .unapplied
                    .push(format!("{} is not applied: give a JSON file by its own path", path.display()));
            }
        }
        Ok(())
    }

    fn read_config(&mut self, path: &Path, config: &Value) -> Result<(), String> {
        if std::mem::replace(&mut self.has_config, true) {
            return Err("one import takes one prometheus.yml".to_owned());
        }
        let (directory, global) = (path.parent().unwrap_or(Path::new("")), &config["global"]);
        let mut remaining = mapping("the file", config)?;
        remaining.retain(|key, _| !CONFIG_KEYS.contains(&key.as_str()));
        self.contents.unapplied.extend(name_remaining_keys(&path.display().to_string(), &remaining));
        let defaults = GroupDefaults {
            interval: duration("global.evaluation_interval", &global["evaluation_interval"])?,
            query_offset: duration("global.rule_query_offset", &global["rule_query_offset"])?,
        };
        let defaults = GroupDefaults {
            interval: defaults.interval.filter(|it| *it > RuleDuration::default()),
            ..defaults
        };
        let mut remarks = Vec::new();
        for file in expand_patterns("rule_files", config, directory, &mut remarks)? {
            let result = read_documents(&file)
                .and_then(|documents| self.expect_rules(&file, &documents, Some(defaults)));
            self.note_error(&file, result);
        }
        self.read_jobs(path, config, directory, &mut remarks)?;
        self.contents.alerting = convert_alerting(config, directory, &mut remarks)?;
        self.manifest.alerting = self.contents.alerting.keys().cloned().collect_set();
        self.contents.unapplied.extend(remarks.iter().map(|remark| format!("{}: {remark}", path.display())));
        Ok(())
    }

    fn read_jobs(
        &mut self,
        path: &Path,
        config: &Value,
        directory: &Path,
        remarks: &mut Vec<String>,
    ) -> Result<(), String> {
        let mut sections = vec![(config.clone(), directory.to_owned())];
        for file in expand_patterns("scrape_config_files", config, directory, remarks)? {
            let documents = read_documents(&file).map_err(|why| format!("{}: {why}", file.display()))?;
            for document in documents {
                let mut keys = mapping("a file of scrape_config_files", &document)?;
                let jobs = ("scrape_configs", keys.remove("scrape_configs").unwrap_or_default());
                remarks.extend(name_remaining_keys(&file.display().to_string(), &keys));
                let section = Value::from_iter([jobs, ("global", config["global"].clone())]);
                sections.push((section, file.parent().unwrap_or(directory).to_owned()));
            }
        }
        for (section, directory) in sections {
            let names = list("scrape_configs", &section["scrape_configs"])?
                .iter()
                .filter_map(|job| job["job_name"].as_str());
            self.contents.job_names.extend(names.map(target_name));
            let converted = convert_scrape_jobs(&section, &directory);
            self.contents
                .invalid
                .extend(converted.invalid.iter().map(|why| format!("{}: {why}", path.display())));
            // Each section repeats those about `global`.
            remarks.extend(Vec::from_iter(
                converted.unapplied.into_iter().filter(|remark| !remarks.contains(remark)),
            ));
            for (name, target) in converted.targets {
                if !self.manifest.targets.insert(name.clone()) {
                    return Err(format!("two jobs have the name {name}"));
                }
                self.contents.targets.insert(name, target);
            }
        }
        Ok(())
    }

    /// An empty file has no groups, as in Prometheus.
    fn expect_rules(
        &mut self,
        path: &Path,
        documents: &[Value],
        defaults: Option<GroupDefaults>,
    ) -> Result<(), String> {
        match self.read_rules(path, documents, defaults)? {
            true => Ok(()),
            false if documents.is_empty() => self.add_rule_file(path, self.name_of(path), &[], defaults),
            false => {
                Err("it has neither `groups`, nor a PrometheusRule, nor the keys of a prometheus.yml"
                    .to_owned())
            }
        }
    }

    /// False if the file holds no rules.
    fn read_rules(
        &mut self,
        path: &Path,
        documents: &[Value],
        defaults: Option<GroupDefaults>,
    ) -> Result<bool, String> {
        let (mut groups, mut has_groups) = (Vec::new(), false);
        let (mut resources, mut others) = (BTreeSet::new(), Vec::new());
        for (index, document) in documents.iter().enumerate() {
            let place = format!("{}: document {}", path.display(), index + 1);
            if document["kind"].is_null() && document.get("groups").is_some() {
                let mut keys = mapping("the file", document)?;
                groups.extend_from_slice(list("groups", &keys.remove("groups").unwrap_or_default())?);
                self.contents.unapplied.extend(name_remaining_keys(&path.display().to_string(), &keys));
                has_groups = true;
                continue;
            }
            for item in document["items"].as_array().map_or(std::slice::from_ref(document), Vec::as_slice) {
                if item["kind"] == RESOURCE_KIND {
                    if let Some(name) = resources.replace(self.read_resource(path, item, defaults)?) {
                        return Err(format!("it defines {name} twice"));
                    }
                } else if item["spec"].get("groups").is_some() {
                    self.contents
                        .invalid
                        .push(format!("{place} has spec.groups, but its kind is not {RESOURCE_KIND}"));
                } else if !item.is_null() {
                    others.push((place.clone(), item["kind"].as_str()));
                }
            }
        }
        if !has_groups && resources.is_empty() {
            self.contents.files_without_rules.insert(self.name_of(path));
            return Ok(false);
        }
        for (place, kind) in others {
            match kind {
                Some(kind) => {
                    self.contents.unapplied.push(format!("{place}: the kind {kind} is not applied"))
                }
                None => self.contents.invalid.push(format!("{place} has neither `groups` nor `kind`")),
            }
        }
        if has_groups {
            self.add_rule_file(path, self.name_of(path), &groups, defaults)?;
        }
        Ok(true)
    }

    /// Adds a PrometheusRule, and returns its name.
    fn read_resource(
        &mut self,
        path: &Path,
        resource: &Value,
        defaults: Option<GroupDefaults>,
    ) -> Result<String, String> {
        let name = ["namespace", "name"].into_iter().filter_map(|key| resource["metadata"][key].as_str());
        let name = self.with_prefix(Vec::from_iter([RESOURCE_KIND].into_iter().chain(name)).join("/"));
        let (place, mut spec) = (format!("{}: {name}", path.display()), mapping("spec", &resource["spec"])?);
        let groups = spec.remove("groups");
        if groups.is_none() && !resource["spec"].as_object().is_some_and(Map::is_empty) {
            self.contents.invalid.push(format!("{place} has no spec.groups"));
        }
        self.contents.unapplied.extend(name_remaining_keys(&format!("{place}: spec"), &spec));
        self.manifest.resource_files.insert(self.name_of(path));
        self.add_rule_file(path, name.clone(), list("spec.groups", &groups.unwrap_or_default())?, defaults)?;
        Ok(name)
    }

    /// `defaults` are those of the `prometheus.yml` that lists the file.
    fn add_rule_file(
        &mut self,
        path: &Path,
        name: String,
        groups: &[Value],
        defaults: Option<GroupDefaults>,
    ) -> Result<(), String> {
        let (origin, is_listed) = (self.name_of(path), defaults.is_some());
        if self.origins.insert(name.clone(), origin.clone()).is_some_and(|earlier| earlier != origin) {
            return Err(format!("another file has defined {name} already"));
        }
        self.manifest.rule_files.insert(name.clone());
        if !is_listed && self.contents.rule_files.contains_key(&name) {
            return Ok(());
        }
        let convert = |language| convert_groups(groups, defaults.unwrap_or_default(), language);
        let converted = match is_listed {
            // What a `prometheus.yml` lists is PromQL, unless it can only be LogQL.
            true => convert(None).or_else(|_| convert(Some(QueryLanguage::Promql)))?,
            false => convert(self.options.language)?,
        };
        let in_file = |sentence: &String| format!("{}: {sentence}", path.display());
        self.contents.unapplied.extend(converted.unapplied.iter().map(in_file));
        self.contents.invalid.extend(converted.invalid.iter().map(in_file));
        self.contents.rule_files.insert(name, converted.file);
        Ok(())
    }

    fn note_error(&mut self, path: &Path, result: Result<(), String>) {
        self.contents.errors.extend(result.err().map(|why| format!("{}: {why}", path.display())));
    }

    /// Links are not followed, because Kubernetes changes those of a mounted ConfigMap with each update.
    fn name_of(&self, path: &Path) -> String {
        let (path, root) = (normalize(path), self.options.root.as_deref().map(normalize));
        match root.and_then(|root| path.strip_prefix(root).ok()) {
            // A URL's path cannot have `.` as a part.
            Some(relative) if relative.as_os_str().is_empty() => self.with_prefix("*".to_owned()),
            Some(relative) => self.with_prefix(relative.display().to_string()),
            None => path.display().to_string(),
        }
    }

    fn with_prefix(&self, name: String) -> String {
        match &self.options.prefix {
            Some(prefix) => format!("{prefix}/{name}"),
            None => name,
        }
    }
}

fn is_config(document: &Value) -> bool {
    document.get("groups").is_none() && CONFIG_KEYS.iter().any(|key| document.get(key).is_some())
}

fn is_json_with_rules(path: &Path) -> bool {
    let text = read_text_file(path, FILE_BYTES_MAX).unwrap_or_default();
    let document: Value = serde_json::from_str(&text).unwrap_or_default();
    let items = document["items"].as_array().map_or(std::slice::from_ref(&document), Vec::as_slice);
    items.iter().any(|item| item["kind"] == RESOURCE_KIND || item["groups"][0]["rules"].is_array())
}

fn read_documents(path: &Path) -> Result<Vec<Value>, String> {
    parse_documents(&read_text_file(path, FILE_BYTES_MAX).map_err(|error| error.to_string())?)
}

/// The files that the patterns of `key` match.
fn expand_patterns(
    key: &str,
    config: &Value,
    directory: &Path,
    remarks: &mut Vec<String>,
) -> Result<BTreeSet<PathBuf>, String> {
    let mut files = BTreeSet::new();
    for pattern in texts(key, &config[key])? {
        let found = expand_pattern(&directory.join(&pattern))?;
        match (found.is_empty(), glob::has_wildcard(&pattern)) {
            (true, false) => return Err(format!("{key} names a file that does not exist: {pattern}")),
            (true, true) => remarks.push(format!("{key}: no file matches {pattern}")),
            (false, _) => files.extend(found),
        }
    }
    Ok(files)
}

/// An unreadable folder is an error, since its rules would count as removed.
fn expand_pattern(pattern: &Path) -> Result<Vec<PathBuf>, String> {
    let found = glob::expand(pattern, b".")?;
    match found.unreadable.first() {
        Some((path, error)) => Err(format!("cannot read {}: {error}", path.display())),
        None => Ok(found.paths.into_iter().filter(|path| !path.is_dir()).collect()),
    }
}

/// Absolute, and without `.` and `..`.
fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for component in std::path::absolute(path).as_deref().unwrap_or(path).components() {
        if component != Component::ParentDir || !normal.pop() {
            normal.push(component);
        }
    }
    normal
}
