//! Finds instances and checks in a catalogue by their own names, without their service's.

use crate::check_id::CheckId;
use crate::keys::{CHECKS, instance_names};
use crate::program::Item;
use service_recipes::{Mirror, MirrorCursor};
use std::collections::BTreeSet;

/// The service and the name of an instance, or no service and the name of a machine.
pub(crate) type Target = (Option<String>, String);

/// The kind of item that an indexed name identifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum NameKind {
    Instance,
    Check,
    /// A service, by its name in lower case.
    Service,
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

    /// The services whose name is `name` in any letter case. The cost does not depend on their number of instances.
    pub(crate) fn spellings(&mut self, mirror: &Mirror<Item>, name: &str) -> BTreeSet<String> {
        self.catch_up(mirror);
        let mut spellings = BTreeSet::new();
        let mut from = (NameKind::Service, name.to_lowercase(), Target::default());
        while let Some((kind, name, (Some(service), _))) = self.entries.range(&from..).next()
            && (*kind, name) == (from.0, &from.1)
        {
            spellings.insert(service.clone());
            // The smallest name after this one.
            from.2.0 = Some(format!("{service}\0"));
        }
        spellings
    }

    fn catch_up(&mut self, mirror: &Mirror<Item>) {
        let Some(keys) = mirror.changed_keys(&mut self.cursor) else {
            self.entries.clear();
            return mirror.each("", |key, _| self.entries.extend(entries(key)));
        };
        for key in keys.iter().filter_map(|key| std::str::from_utf8(key).ok()) {
            for entry in entries(key.as_bytes()) {
                match mirror.get(key) {
                    Some(_) => self.entries.insert(entry),
                    None => self.entries.remove(&entry),
                };
            }
        }
    }
}

fn entries(key: &[u8]) -> Vec<(NameKind, String, Target)> {
    if let Some((service, instance)) = instance_names(key) {
        let (lower_case, target) = (service.to_lowercase(), (Some(service), instance.clone()));
        return vec![(NameKind::Instance, instance, target.clone()), (NameKind::Service, lower_case, target)];
    }
    let check = CheckId::parse(key).filter(|_| key.starts_with(CHECKS.as_bytes()));
    Vec::from_iter(check.map(|id| (NameKind::Check, id.name, (id.service, id.target))))
}
