//! An endpoint's URL as the labels that relabelling sees, and the URL that such labels describe.

use percent_encoding::percent_decode_str;
use reqwest::Url;
use service_metrics_definitions::LabelList;
use std::collections::BTreeMap;

pub(crate) const ADDRESS_LABEL: &str = "__address__";
const SCHEME_LABEL: &str = "__scheme__";
const PATH_LABEL: &str = "__metrics_path__";
const PARAM_PREFIX: &str = "__param_";

/// The parts of a URL. A label has only the first value of a parameter.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct UrlParts {
    scheme: String,
    address: String,
    /// Decoded.
    path: String,
    params: BTreeMap<String, Vec<String>>,
}

impl UrlParts {
    /// Those of `url`, with `address` in place of its host and port.
    pub(crate) fn new(url: &Url, address: String) -> Self {
        let mut params = BTreeMap::<_, Vec<_>>::new();
        for (name, value) in url.query_pairs() {
            params.entry(name.into_owned()).or_default().push(value.into_owned());
        }
        let path = percent_decode_str(url.path()).decode_utf8_lossy().into_owned();
        Self { scheme: url.scheme().to_owned(), address, path, params }
    }

    pub(crate) fn with_params(mut self, params: &BTreeMap<String, Vec<String>>) -> Self {
        self.params.extend(params.clone());
        self
    }

    /// Adds the labels that `labels` lacks. The address replaces any other.
    pub(crate) fn add_labels<'a>(&'a self, labels: &mut LabelList<'a>) {
        labels.set(ADDRESS_LABEL, &self.address);
        labels.set_default(SCHEME_LABEL, &self.scheme);
        labels.set_default(PATH_LABEL, &self.path);
        for (name, first) in self.params.iter().filter_map(|(name, values)| Some((name, values.first()?))) {
            labels.set_default(format!("{PARAM_PREFIX}{name}"), first);
        }
    }

    /// The parts as `labels` have them. A parameter whose label was removed stays, as in Prometheus.
    pub(crate) fn updated_by(&self, labels: &LabelList<'_>) -> Self {
        let mut params = self.params.clone();
        for (name, value) in labels.pairs() {
            if let Some(name) = name.strip_prefix(PARAM_PREFIX) {
                let values = params.entry(name.to_owned()).or_default();
                values.splice(..values.len().min(1), [value.to_owned()]);
            }
        }
        let [scheme, address, path] =
            [SCHEME_LABEL, ADDRESS_LABEL, PATH_LABEL].map(|name| labels.get(name).to_owned());
        Self { scheme, address, path, params }
    }

    /// The address can be nothing but a host and a port, wherever it came from.
    pub(crate) fn to_url(&self) -> Result<Url, String> {
        let Self { scheme, address, path, params } = self;
        if !["http", "https"].contains(&scheme.as_str()) {
            return Err(format!("the scheme must be http or https, not {scheme:?}"));
        }
        let is_address =
            !address.contains(|letter: char| "/\\?#@".contains(letter) || letter.is_whitespace());
        let url = Url::parse(&format!("{scheme}://{address}")).ok().filter(|_| is_address);
        let mut url = url.ok_or("the address must be like 10.0.0.7:9100 after relabelling")?;
        url.set_path(&path.replace('%', "%25"));
        for (name, value) in
            params.iter().flat_map(|(name, values)| values.iter().map(move |value| (name, value)))
        {
            url.query_pairs_mut().append_pair(name, value);
        }
        Ok(url)
    }
}
