//! Finds instances and checks in a catalogue by their own names, without their service's.

use crate::check_id::CheckId;
use crate::keys::{CHECKS, parse_instance_key};
use crate::snapshot::DecodedRegistryValue;
use service_recipes::{Mirror, MirrorCursor};
use std::collections::BTreeSet;

/// The service and the name of an instance, or no service and the name of a machine.
pub(crate) type InstanceOrMachineName = (Option<String>, String);

/// The kind of item that an indexed name identifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum IndexedItemKind {
    Instance,
    Check,
    /// A service, by its name in lower case.
    Service,
}

/// An index of instances and checks by name. Each lookup first applies the mirror's new changes.
#[derive(Debug, Default)]
pub(crate) struct InstanceAndCheckIndex {
    cursor: MirrorCursor,
    entries: BTreeSet<(IndexedItemKind, String, InstanceOrMachineName)>,
}

impl InstanceAndCheckIndex {
    /// The instances of that name, or the instances and machines that have a check of that name.
    pub(crate) fn find_by_name(
        &mut self,
        mirror: &Mirror<DecodedRegistryValue>,
        kind: IndexedItemKind,
        name: &str,
    ) -> Vec<InstanceOrMachineName> {
        self.catch_up(mirror);
        let from = self.entries.range((kind, name.to_owned(), InstanceOrMachineName::default())..);
        from.take_while(|entry| entry.0 == kind && entry.1 == name).map(|entry| entry.2.clone()).collect()
    }

    /// The services whose name is `name` in any letter case. The cost does not depend on their number of instances.
    pub(crate) fn service_spellings(
        &mut self,
        mirror: &Mirror<DecodedRegistryValue>,
        name: &str,
    ) -> BTreeSet<String> {
        self.catch_up(mirror);
        let mut spellings = BTreeSet::new();
        let mut from = (IndexedItemKind::Service, name.to_lowercase(), InstanceOrMachineName::default());
        while let Some((kind, name, (Some(service), _))) = self.entries.range(&from..).next()
            && (*kind, name) == (from.0, &from.1)
        {
            spellings.insert(service.clone());
            // The smallest name after this one.
            from.2.0 = Some(format!("{service}\0"));
        }
        spellings
    }

    pub(crate) fn catch_up(&mut self, mirror: &Mirror<DecodedRegistryValue>) {
        let Some(keys) = mirror.changed_keys(&mut self.cursor) else {
            self.entries.clear();
            return mirror.each("", |key, _| self.entries.extend(index_entries(key)));
        };
        for key in keys.iter().filter_map(|key| std::str::from_utf8(key).ok()) {
            for entry in index_entries(key.as_bytes()) {
                match mirror.contains_key(key) {
                    true => self.entries.insert(entry),
                    false => self.entries.remove(&entry),
                };
            }
        }
    }
}

fn index_entries(key: &[u8]) -> Vec<(IndexedItemKind, String, InstanceOrMachineName)> {
    if let Some((service, instance)) = parse_instance_key(key) {
        let (lower_case, target) = (service.to_lowercase(), (Some(service), instance.clone()));
        return vec![
            (IndexedItemKind::Instance, instance, target.clone()),
            (IndexedItemKind::Service, lower_case, target),
        ];
    }
    let check = CheckId::from_store_key(key).filter(|_| key.starts_with(CHECKS.as_bytes()));
    Vec::from_iter(check.map(|id| (IndexedItemKind::Check, id.name, (id.service, id.target))))
}
