//! What the jobs of the evaluating node share: its copy of the definitions, and the queues of the Alertmanagers.

use crate::alert::AlertEvent;
use crate::alerting::CompiledAlerting;
use crate::alertmanager::{AlertmanagerQueues, encode_alerts};
use crate::availability::StoreAvailability;
use crate::outbox::Outbox;
use crate::records::{ALERTING, GROUPS, OUTBOXES, RULE_FILES, RULES, SILENCES, STATES, digest};
use crate::rule::Rule;
use crate::rule_file::{RuleFile, group_id};
use crate::silence::{ActiveSilences, CompiledSilence, Silence};
use client::{Error, Record, WritePrecondition};
use parking_lot::Mutex;
use serde::Deserialize;
use service_host::Host;
use service_recipes::{Mirror, from_json, to_json};
use service_series::intake::SampleQueue;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

pub(crate) struct AlertContext {
    pub(crate) host: Host,
    /// Jobs start from it, so they never see it before it is loaded.
    pub(crate) keys: Mirror<MirroredRecord>,
    pub(crate) availability: StoreAvailability,
    pub(crate) alertmanagers: AlertmanagerQueues,
    pub(crate) samples: SampleQueue,
    node_url: OnceLock<String>,
    /// The rules and groups that have a [`PublishGuard`].
    publishing: Mutex<BTreeSet<String>>,
}

/// Keeps a job from being aborted between the commit of its alerts and their publication. No later round would repeat a resolution.
pub(crate) struct PublishGuard<'a> {
    context: &'a AlertContext,
    subject: &'a str,
}

/// What the evaluating node keeps of a key.
#[derive(Clone)]
pub(crate) enum MirroredRecord {
    /// A standalone rule, its state, or an outbox that is not empty. Its job reads it afresh.
    Present,
    RuleFile(Arc<MirroredRuleFile>),
    /// The state of a group or of one of its rules, with the name of their file.
    GroupState(String),
    Silence(Arc<CompiledSilence>),
    Alerting(Arc<CompiledAlerting>),
}

pub(crate) struct MirroredRuleFile {
    pub(crate) file: RuleFile,
    /// For each group, its id and the hash of all that decides its evaluation.
    pub(crate) groups: Vec<(String, u64)>,
    /// The copy may lag, so writes that rest on it carry this condition.
    pub(crate) unchanged: WritePrecondition,
}

#[derive(Deserialize)]
struct FileReference {
    file: String,
}

impl AlertContext {
    pub(crate) fn new(host: &Host) -> Self {
        Self {
            host: host.clone(),
            keys: Mirror::new(MirroredRecord::read),
            availability: StoreAvailability::default(),
            alertmanagers: AlertmanagerQueues::new(host),
            samples: SampleQueue::new(host),
            node_url: OnceLock::new(),
            publishing: Mutex::default(),
        }
    }

    /// `subject` is a standalone rule's name or a group's id.
    pub(crate) fn begin_publishing<'a>(&'a self, subject: &'a str) -> PublishGuard<'a> {
        self.publishing.lock().insert(subject.to_owned());
        PublishGuard { context: self, subject }
    }

    pub(crate) fn is_publishing(&self, subject: &str) -> bool {
        self.publishing.lock().contains(subject)
    }

    pub(crate) fn rule_file(&self, name: &str) -> Option<Arc<MirroredRuleFile>> {
        let MirroredRecord::RuleFile(file) = self.keys.get(&format!("{RULE_FILES}{name}"))? else {
            return None;
        };
        Some(file)
    }

    pub(crate) fn alerting(&self) -> Arc<CompiledAlerting> {
        if let Some(MirroredRecord::Alerting(config)) = self.keys.get(ALERTING) {
            config
        } else {
            Arc::default()
        }
    }

    pub(crate) fn silences(&self, unix_ms: u64) -> ActiveSilences {
        let mut silences = Vec::new();
        self.keys.each(SILENCES, |_, entry| {
            if let MirroredRecord::Silence(silence) = &entry.value {
                silences.push(silence.clone());
            }
        });
        ActiveSilences::select(silences, unix_ms)
    }

    /// The address of the console for links: the configured one, or else this node's.
    pub(crate) async fn external_url(&self) -> Result<String, Error> {
        if let Some(url) = self.alerting().config.external_url.as_ref().or(self.node_url.get()) {
            return Ok(url.trim_end_matches('/').to_owned());
        }
        let scheme = if self.host.is_secure() { "https" } else { "http" };
        let url = self.host.listed().await?.map(|node| format!("{scheme}://{}", node.http));
        Ok(url.map(|url| self.node_url.get_or_init(|| url).clone()).unwrap_or_default())
    }

    /// Queues a rule's firing and resolved alerts for every Alertmanager.
    pub(crate) async fn send_to_alertmanagers(
        &self,
        (name, rule): (&str, &Rule),
        events: &[AlertEvent],
        unix_ms: u64,
    ) -> Result<(), Error> {
        let alerting = self.alerting();
        if !alerting.config.alertmanagers.is_empty() && !events.is_empty() {
            let link = rule.generator_url(&self.external_url().await?);
            self.alertmanagers
                .push(&alerting.config, &encode_alerts(&alerting, (name, rule), &link, events, unix_ms));
        }
        Ok(())
    }
}

impl Drop for PublishGuard<'_> {
    fn drop(&mut self) {
        self.context.publishing.lock().remove(self.subject);
    }
}

impl MirroredRecord {
    fn read(record: &Record) -> Option<Self> {
        let (key, value) = (str::from_utf8(&record.key).ok()?, &record.value);
        if let Some(name) = key.strip_prefix(RULE_FILES) {
            return MirroredRuleFile::read(name, record).map(Arc::new).map(Self::RuleFile);
        }
        if let Some(id) = key.strip_prefix(SILENCES) {
            return from_json::<Silence>(value)?.compile(id).ok().map(Arc::new).map(Self::Silence);
        }
        match key {
            ALERTING => CompiledAlerting::new(from_json(value)?).ok().map(Arc::new).map(Self::Alerting),
            _ if key.starts_with(GROUPS) => {
                from_json(value).map(|FileReference { file }| Self::GroupState(file))
            }
            _ if key.starts_with(OUTBOXES) => {
                (!from_json::<Outbox>(value)?.queue.is_empty()).then_some(Self::Present)
            }
            _ => (key.starts_with(RULES) || key.starts_with(STATES)).then_some(Self::Present),
        }
    }
}

impl MirroredRuleFile {
    fn read(name: &str, record: &Record) -> Option<Self> {
        let file: RuleFile = from_json(&record.value)?;
        let groups = file.groups.iter().map(|group| {
            let definition = to_json(&(group, file.language, file.destinations()));
            (group_id(name, &group.name), digest(definition.as_bytes()))
        });
        let unchanged = WritePrecondition::Exactly { version: record.version, revision: record.revision };
        Some(Self { groups: groups.collect(), file, unchanged })
    }
}
