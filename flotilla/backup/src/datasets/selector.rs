//! What an operator selects, and which keys of a backup that takes.

use super::kinds::{BUCKET, DatasetKinds, REDIS_DATABASE, SPACE, TOPIC};
use crate::error::Result;
use access::APPLICATIONS_SPACE;
use applications::Application;
use common::btree::CollectBTree;
use common::terminal_escape::escape_line;
use service_host::CLOCK_SPACE;
use service_host::dataset::{DatasetKind, ItemFilter, Selection};
use std::fmt;
use std::rc::Rc;
use trees::layout::TreeRoot;

/// One selected part of the data. It is displayed as its flags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Selector {
    /// A dataset, or some of its items.
    Dataset {
        /// See [`DatasetKind::name`].
        kind: &'static str,
        /// The dataset and its items.
        selection: Selection,
    },
    /// The space, Redis database, buckets and topics of the application with this name.
    Application(String),
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (kind, dataset, items) = match self {
            Self::Application(name) => return write!(f, "--app {}", escape_line(name)),
            Self::Dataset { kind, selection } => (*kind, escape_line(&selection.dataset), &selection.items),
        };
        match items {
            ItemFilter::All => write!(f, "--{kind} {dataset}"),
            ItemFilter::Prefix(prefix) => write!(f, "--{kind} {dataset} --prefix {}", escape_line(prefix)),
            ItemFilter::Exact(path) if kind == BUCKET => write!(f, "--file {dataset}/{}", escape_line(path)),
            ItemFilter::Exact(key) => write!(f, "--{kind} {dataset} --key {}", escape_line(key)),
        }
    }
}

/// All that a command selects. It is displayed as its flags, in one spelling however they were given.
#[derive(Clone, Debug, Default)]
pub struct SelectorSet {
    /// They may overlap. None means everything.
    pub selectors: Vec<Selector>,
    /// Another name for the narrowest thing that the only selector names.
    pub new_name: Option<String>,
}

impl SelectorSet {
    pub(super) fn key_filter(&self) -> Result<KeyFilter> {
        let kinds = DatasetKinds::all();
        let mut readers = Vec::new();
        let mut has_application = false;
        for selector in &self.selectors {
            let (kind, selection) = match selector {
                Selector::Dataset { kind, selection } => (*kind, selection.clone()),
                Selector::Application(name) => {
                    has_application = true;
                    (SPACE, whole_dataset(Application::new(name).space()))
                }
            };
            readers.push((kinds.find_for(kind, &selection.dataset)?.clone(), Some(selection)));
        }
        // Only the pass itself shows which of these datasets an application has.
        let is_read_whole = |kind: &Rc<dyn DatasetKind>| {
            self.selectors.is_empty()
                || (has_application && [REDIS_DATABASE, BUCKET, TOPIC].contains(&kind.name()))
        };
        readers.extend(kinds.0.into_iter().filter(is_read_whole).map(|kind| (kind, None)));
        Ok(KeyFilter { readers })
    }
}

impl fmt::Display for SelectorSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut flags = Vec::from_iter(self.selectors.iter().map(ToString::to_string).collect_set());
        flags.extend(self.new_name.iter().map(|name| format!("--as {}", escape_line(name))));
        f.write_str(&flags.join(" "))
    }
}

/// Decides which keys a backup's view keeps.
pub(super) struct KeyFilter {
    readers: Vec<(Rc<dyn DatasetKind>, Option<Selection>)>,
}

impl KeyFilter {
    pub(super) fn needs_key(&self, space: &str, key: &[u8]) -> bool {
        [CLOCK_SPACE, APPLICATIONS_SPACE].contains(&space)
            // A refusal suggests the names of trees.
            || (space == trees::SPACE && TreeRoot::parse(key).is_some())
            || self.readers.iter().any(|(kind, selection)| kind.needs_key(selection.as_ref(), space, key))
    }
}

pub(super) fn whole_dataset(dataset: String) -> Selection {
    Selection { dataset, items: ItemFilter::All }
}
