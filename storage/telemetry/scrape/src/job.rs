//! A valid target with its rules compiled, and the endpoints that it expands to.
//!
//! ```text
//!   URL, address or instance ──▶ discovered labels ──▶ relabel_configs ──▶ URL, interval, and the labels without `__`
//! ```

use crate::address::{ADDRESS_LABEL, UrlParts};
use crate::endpoint::{RequestOptions, ScrapeEndpoint};
use crate::page_rules::PageRules;
use crate::target::{
    INTERVAL_MS_MAX, INTERVAL_MS_MIN, PATH_DEFAULT, ScrapeTarget, TARGET_BYTES_MAX, TARGETS, host_and_port,
    parse_url,
};
use client::Record;
use reqwest::Url;
use service_metrics_definitions::{DefinitionError, LabelList, RelabelRules};
use service_promql::parse_duration_ms;
use service_recipes::{from_json, to_json};
use service_registry_engine::Registration;
use service_series::Labels;
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

const TIMEOUT_MS_DEFAULT: u64 = 10_000;

const INTERVAL_LABEL: &str = "__scrape_interval__";
const TIMEOUT_LABEL: &str = "__scrape_timeout__";
const SOCKET_LABEL: &str = "__unix_socket__";

/// Each sample repeats an endpoint's labels, and each node holds the discovered ones and the URL of every endpoint.
const LABELS_MAX: usize = 48;
const LABEL_BYTES_MAX: usize = 2 << 10;
const DISCOVERED_LABELS_MAX: usize = 128;
const EXPANDED_BYTES_MAX: usize = 16 << 20;

/// A valid target, with its rules compiled.
pub struct ScrapeJob {
    /// The target's name.
    pub name: String,
    /// With its credentials.
    pub definition: ScrapeTarget,
    rules: RelabelRules,
    request: Arc<RequestOptions>,
    page_rules: Arc<PageRules>,
    /// The expansion of a target that does not depend on the registry.
    listed: OnceLock<Arc<JobEndpoints>>,
}

/// What became of a target's addresses.
#[derive(Default)]
pub struct JobEndpoints {
    /// By their labels.
    pub active: BTreeMap<Labels, Arc<ScrapeEndpoint>>,
    /// The discovered labels of those that a rule dropped.
    pub dropped: Vec<Labels>,
    /// Why each of the others cannot be scraped.
    pub errors: Vec<String>,
    /// The text of all labels and URLs.
    pub(crate) expanded_bytes: usize,
}

/// An address before relabelling.
struct DiscoveredAddress<'a> {
    /// Has the default scheme, path and query.
    url: Url,
    /// Replaces the host and port of `url`.
    address: Option<&'a str>,
    labels: LabelList<'a>,
}

/// The part of [`check_target`] that Prometheus checks too. A definition that passes may still exceed what flotilla can scrape.
pub fn check_mistakes(definition: &serde_json::Value) -> Result<(), DefinitionError> {
    let definition = parse_definition(definition)?;
    definition.validate_request()?;
    RelabelRules::check_each("relabel_configs", &definition.relabel_configs)?;
    RelabelRules::check_each("metric_relabel_configs", &definition.metric_relabel_configs)?;
    let mut addresses = definition.static_configs.iter().flat_map(|group| &group.targets);
    match definition.relabel_configs.is_empty() && addresses.any(|address| address.contains('/')) {
        true => Err("a target of static_configs must be HOST:PORT, without a scheme or path".into()),
        false => Ok(()),
    }
}

/// An error names its field.
fn parse_definition(definition: &serde_json::Value) -> Result<ScrapeTarget, String> {
    serde_path_to_error::deserialize(definition).map_err(|error| error.to_string())
}

/// Checks a definition as `PUT /targets/NAME` does, and counts the endpoints that it lists.
pub fn check_target(name: &str, definition: &serde_json::Value) -> Result<usize, DefinitionError> {
    let definition = parse_definition(definition)?;
    if to_json(&definition).len() > TARGET_BYTES_MAX {
        return Err(format!("the definition has more than {TARGET_BYTES_MAX} bytes").into());
    }
    ScrapeJob::compile(name.to_owned(), definition)?.check_listed(INTERVAL_MS_MAX)
}

impl ScrapeJob {
    /// Validates `definition`. Blocks while it compiles regular expressions.
    pub fn compile(name: String, definition: ScrapeTarget) -> Result<Self, DefinitionError> {
        definition.validate()?;
        let request = RequestOptions {
            bearer_token: definition.bearer_token.clone(),
            basic_auth: definition.basic_auth.clone(),
            follow_redirects: definition.follow_redirects,
            escaping: definition.metric_name_escaping_scheme,
        };
        Ok(Self {
            rules: RelabelRules::compile("relabel_configs", &definition.relabel_configs)?,
            page_rules: Arc::new(PageRules::compile(&definition)?),
            request: Arc::new(request),
            listed: OnceLock::new(),
            name,
            definition,
        })
    }

    /// `None` if `record` holds anything else.
    pub(crate) fn from_record(record: &Record) -> Option<Self> {
        let name = std::str::from_utf8(&record.key).ok()?.strip_prefix(TARGETS)?;
        Self::compile(name.to_owned(), from_json(&record.value)?).ok()
    }

    /// Counts the endpoints that the definition lists, or says why one of them cannot be scraped.
    pub fn check_listed(&self, default_interval_ms: u64) -> Result<usize, DefinitionError> {
        let endpoints = self.endpoints([], default_interval_ms);
        endpoints.errors.first().cloned().map_or(Ok(endpoints.active.len()), |why| Err(why.into()))
    }

    /// Expands the target, given the `instances` of its service. `default_interval_ms` is the same in all calls.
    pub(crate) fn endpoints<'a>(
        &'a self,
        instances: impl IntoIterator<Item = Cow<'a, Registration>>,
        default_interval_ms: u64,
    ) -> Arc<JobEndpoints> {
        if self.definition.service.is_none() {
            return self
                .listed
                .get_or_init(|| self.expand(self.listed_addresses(), default_interval_ms))
                .clone();
        }
        let registered = instances.into_iter().filter_map(|instance| self.registered_address(&instance));
        self.expand(registered, default_interval_ms)
    }

    fn listed_addresses(&self) -> impl Iterator<Item = DiscoveredAddress<'_>> {
        let urls = self.definition.urls.iter().filter_map(|url| parse_url(url).ok());
        let groups = self.definition.static_configs.iter();
        let grouped =
            groups.flat_map(|group| group.targets.iter().map(move |address| (address, &group.labels)));
        let grouped = grouped.filter_map(|(address, labels)| {
            let labels = labels.iter().filter(|(_, value)| !value.is_empty()).take(DISCOVERED_LABELS_MAX + 1);
            let labels = LabelList(labels.map(|(name, value)| (name.into(), value.into())).collect());
            Some(DiscoveredAddress { url: self.url_at_port(80)?, address: Some(address), labels })
        });
        urls.map(|url| DiscoveredAddress { url, address: None, labels: LabelList::default() }).chain(grouped)
    }

    /// Sets the host separately, so that a registered address cannot choose the path.
    fn registered_address(&self, instance: &Registration) -> Option<DiscoveredAddress<'static>> {
        let (mut url, mut labels) = (self.url_at_port(instance.port)?, LabelList::default());
        match instance.address.parse() {
            Ok(address) => url.set_ip_host(address).ok()?,
            Err(_) => url.set_host(Some(&instance.address)).ok()?,
        }
        if !self.definition.relabel_configs.is_empty() {
            let tags = instance.tags.iter().fold(",".to_owned(), |tags, tag| tags + tag + ",");
            labels.set("__meta_registry_tags", tags);
            for (name, value) in &instance.meta {
                let name = name.replace(|letter: char| !letter.is_ascii_alphanumeric(), "_");
                labels.set(format!("__meta_registry_metadata_{name}"), value.clone());
            }
        }
        Some(DiscoveredAddress { url, address: None, labels })
    }

    fn url_at_port(&self, port: u16) -> Option<Url> {
        let scheme = self.definition.scheme.as_deref().unwrap_or("http");
        let path = self.definition.path.as_deref().unwrap_or(PATH_DEFAULT);
        Url::parse(&format!("{scheme}://host:{port}{path}")).ok()
    }

    fn expand<'a>(
        &self,
        addresses: impl Iterator<Item = DiscoveredAddress<'a>>,
        default_interval_ms: u64,
    ) -> Arc<JobEndpoints> {
        let mut endpoints = JobEndpoints::default();
        for found in addresses {
            let address = found.address.map_or_else(|| host_and_port(&found.url), str::to_owned);
            if endpoints.expanded_bytes > EXPANDED_BYTES_MAX {
                let why =
                    format!("the endpoints before {address:.200} have {EXPANDED_BYTES_MAX} bytes of labels");
                endpoints.errors.push(why);
                break;
            }
            if let Err(why) = self.add_endpoint(found, &address, default_interval_ms, &mut endpoints) {
                endpoints.errors.push(format!("cannot scrape {address:.200}: {why}"));
            }
        }
        Arc::new(endpoints)
    }

    fn add_endpoint(
        &self,
        found: DiscoveredAddress<'_>,
        address: &str,
        default_interval_ms: u64,
        endpoints: &mut JobEndpoints,
    ) -> Result<(), String> {
        let given = UrlParts::new(&found.url, address.to_owned());
        let parts = given.clone().with_params(&self.definition.params);
        if found.labels.0.len() > DISCOVERED_LABELS_MAX {
            return Err(format!("it has more than {DISCOVERED_LABELS_MAX} labels"));
        }
        let mut labels = found.labels;
        self.add_default_labels(&mut labels, default_interval_ms);
        parts.add_labels(&mut labels);
        let discovered = Labels::from_pairs(labels.pairs());
        endpoints.expanded_bytes += discovered.memory_bytes();
        if !self.rules.apply(&mut labels)? {
            endpoints.dropped.push(discovered);
            return Ok(());
        }
        // A URL that nothing has changed keeps its spelling.
        let parts = parts.updated_by(&labels);
        let url = if found.address.is_none() && parts == given { found.url } else { parts.to_url()? };
        let (interval_ms, timeout_ms) = read_times_ms(&labels)?;
        let (target, request, page_rules) =
            (self.name.clone(), self.request.clone(), self.page_rules.clone());
        let labels = sample_labels(labels)?;
        endpoints.add(ScrapeEndpoint {
            target,
            labels,
            discovered,
            url,
            interval_ms,
            timeout_ms,
            request,
            page_rules,
        })
    }

    fn add_default_labels<'a>(&'a self, labels: &mut LabelList<'a>, default_interval_ms: u64) {
        let interval_ms = self.definition.interval_ms.unwrap_or(default_interval_ms);
        let timeout_ms = self.definition.timeout_ms.unwrap_or(TIMEOUT_MS_DEFAULT).min(interval_ms);
        self.definition.labels.iter().for_each(|(name, value)| labels.set_default(name, value));
        labels.set_default("job", &self.name);
        labels.set_default(INTERVAL_LABEL, format_duration(interval_ms));
        labels.set_default(TIMEOUT_LABEL, format_duration(timeout_ms));
    }
}

impl JobEndpoints {
    /// The same URL with the same labels is one endpoint.
    fn add(&mut self, endpoint: ScrapeEndpoint) -> Result<(), String> {
        self.expanded_bytes += endpoint.labels.memory_bytes() + endpoint.url.as_str().len();
        match self.active.get(&endpoint.labels) {
            None => drop(self.active.insert(endpoint.labels.clone(), Arc::new(endpoint))),
            Some(other) if other.url == endpoint.url => {}
            Some(other) => {
                return Err(format!(
                    "the labels {} occur twice, so the series of two URLs would mix: set instance by relabel_configs, or \
                     use two targets",
                    other.labels
                ));
            }
        }
        Ok(())
    }
}

/// As Prometheus writes a duration below a day, such as `1m30s`.
pub fn format_duration(ms: u64) -> String {
    let counts = [(ms / 3_600_000, "h"), (ms / 60_000 % 60, "m"), (ms / 1_000 % 60, "s"), (ms % 1_000, "ms")];
    counts.iter().filter(|(count, _)| *count > 0).map(|(count, unit)| format!("{count}{unit}")).collect()
}

/// The interval and the timeout.
fn read_times_ms(labels: &LabelList<'_>) -> Result<(u64, u64), String> {
    let read = |name: &str, least_ms: u64| {
        let ms = parse_duration_ms(labels.get(name)).map(i64::unsigned_abs);
        ms.filter(|ms| (least_ms..=INTERVAL_MS_MAX).contains(ms)).ok_or_else(|| {
            format!("{name} must be from {least_ms}ms to {}", format_duration(INTERVAL_MS_MAX))
        })
    };
    Ok((read(INTERVAL_LABEL, INTERVAL_MS_MIN)?, read(TIMEOUT_LABEL, 1)?))
}

fn sample_labels(mut labels: LabelList<'_>) -> Result<Labels, String> {
    if !labels.get(SOCKET_LABEL).is_empty() {
        return Err(format!("{SOCKET_LABEL} is not supported"));
    }
    let address = labels.get(ADDRESS_LABEL).to_owned();
    labels.set_default("instance", address);
    labels.0.retain(|(name, _)| !name.starts_with("__"));
    let bytes: usize = labels.pairs().map(|(name, value)| name.len() + value.len()).sum();
    if labels.0.len() > LABELS_MAX || bytes > LABEL_BYTES_MAX {
        return Err(format!(
            "an endpoint has at most {LABELS_MAX} labels, with {LABEL_BYTES_MAX} bytes in all"
        ));
    }
    Ok(Labels::from_pairs(labels.pairs()))
}

#[cfg(test)]
mod tests;
