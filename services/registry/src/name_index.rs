//! Finds instances and checks in a catalogue by their own names, without their service's.

use crate::check_id::CheckId;
use crate::instance::{PREFIX, names};
use crate::program::{CHECKS, Item};
use service_recipes::{Mirror, MirrorCursor};
use std::collections::BTreeSet;

/// The service, as it stands in keys, and the name of an instance or a machine.
pub(crate) type Target = (String, String);

/// What a name is the name of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NameKind {
    Instance,
    Check,
}

/// See the module. It catches up with the mirror at each lookup.
#[derive(Debug, Default)]
pub(crate) struct NameIndex {
    cursor: MirrorCursor,
    entries: BTreeSet<(NameKind, String, Target)>,
}

impl NameIndex {
    /// The instances of that name, or the instances and machines that have a check of that name.
    pub(crate) fn find(&mut self, mirror: &Mirror<Item>, kind: NameKind, name: &str) -> Vec<Target> {
        self.catch_up(mirror);
        let from = self.entries.range((kind, name.to_owned(), Target::default())..);
        from.take_while(|entry| entry.0 == kind && entry.1 == name).map(|entry| entry.2.clone()).collect()
    }

    fn catch_up(&mut self, mirror: &Mirror<Item>) {
        let Some(keys) = mirror.changed_keys(&mut self.cursor) else {
            self.entries.clear();
            return mirror.each("", |key, _| self.entries.extend(entry(key)));
        };
        for (entry, key) in keys.iter().filter_map(|key| Some((entry(key)?, std::str::from_utf8(key).ok()?)))
        {
            match mirror.get(key) {
                Some(_) => self.entries.insert(entry),
                None => self.entries.remove(&entry),
            };
        }
    }
}

fn entry(key: &[u8]) -> Option<(NameKind, String, Target)> {
    if let Some((service, instance)) = names(PREFIX, key) {
        return Some((NameKind::Instance, instance.to_owned(), (service.to_owned(), instance.to_owned())));
    }
    let id = CheckId::parse(key).filter(|_| key.starts_with(CHECKS.as_bytes()))?;
    let service = id.key_service().to_owned();
    Some((NameKind::Check, id.name, (service, id.target)))
}
