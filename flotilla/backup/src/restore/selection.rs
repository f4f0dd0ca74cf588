//! Which spaces of a backup a restore writes, and under which names.

use crate::error::Error;
use crate::kinds::{is_bulk_space, names_blobs, spaces_naming_blobs};
use crate::observer::Observer;
use common::btree::CollectBTree;
use kvserver::service::SpaceJson;
use proto::{DEFAULT_SPACE, is_space_name};
use service_host::{CLOCK_SPACE, RESTORE_SPACE};
use std::collections::BTreeSet;

/// Spaces that only make sense with the whole cluster: its tokens, its clock, and the notes of a restore.
const WHOLE_CLUSTER_ONLY: [&str; 4] = [access::SPACE, access::SIGNING_SPACE, CLOCK_SPACE, RESTORE_SPACE];

/// The spaces that `--space` names.
#[derive(Debug)]
pub(super) struct SpaceSelection {
    /// Each with the backup's id and rules, and with the name that it gets in the cluster.
    pub(super) spaces: Vec<SpaceJson>,
    /// The options that select them, in one spelling however they were given.
    pub(super) options: String,
}

impl SpaceSelection {
    /// The spaces called `names` among those of a backup; `None` without names, which means the whole backup.
    ///
    /// # Errors
    /// The backup lacks one of them, or it cannot be restored alone or under `new_name`.
    pub(super) fn new(
        backup: &[SpaceJson],
        names: &[String],
        new_name: Option<&str>,
        observer: &dyn Observer,
    ) -> Result<Option<Self>, Error> {
        let names: BTreeSet<&str> = names.iter().map(String::as_str).collect_set();
        if names.is_empty() {
            return Ok(None);
        }
        if let Some(name) =
            names.iter().copied().chain(new_name).find(|name| WHOLE_CLUSTER_ONLY.contains(name))
        {
            return Err(Error::Invalid(format!(
                "the space {name} belongs to the cluster itself: --space and --as cannot name it"
            )));
        }
        let is_fixed = |name: &str| is_bulk_space(backup, name);
        if new_name.is_some_and(|new_name| names.iter().copied().chain([new_name]).any(is_fixed)) {
            return Err(Error::Invalid(
                "files and topics have fixed spaces: --as cannot rename or replace them".to_owned(),
            ));
        }
        if new_name.is_some_and(|new_name| new_name == trees::SPACE || names.contains(trees::SPACE)) {
            return Err(Error::Invalid(
                "trees have a fixed space: --as cannot rename or replace it".to_owned(),
            ));
        }
        // Files and topics share the chunks, so either brings the other.
        let has_blobs = names.iter().any(|name| names_blobs(name));
        if !has_blobs && let Some(name) = names.iter().find(|name| is_fixed(name)) {
            let whole = Vec::from_iter(spaces_naming_blobs()).join(" or ");
            let why = format!("{name} cannot be restored alone: --space {whole} includes it");
            return Err(Error::Invalid(why));
        }
        let mut spaces = names.iter().map(|name| find_space(backup, name)).collect::<Result<Vec<_>, _>>()?;
        if has_blobs {
            let is_implied =
                |space: &&SpaceJson| is_fixed(&space.name) && !names.contains(space.name.as_str());
            spaces.extend(backup.iter().filter(is_implied).cloned());
        }
        let mut options: Vec<String> = names.iter().map(|name| format!("--space {name}")).collect();
        if let Some(new_name) = new_name {
            let [space] = &mut spaces[..] else {
                return Err(Error::Invalid("--as renames one space: give --space once".to_owned()));
            };
            *space = renamed_space(space, new_name, observer)?;
            options.push(format!("--as {new_name}"));
        }
        Ok(Some(Self { spaces, options: options.join(" ") }))
    }

    /// Whether the restore writes to the cluster's space of that name.
    pub(super) fn writes_to(&self, name: &str) -> bool {
        self.spaces.iter().any(|space| space.name == name)
    }
}

fn find_space(backup: &[SpaceJson], name: &str) -> Result<SpaceJson, Error> {
    backup.iter().find(|space| space.name == name).cloned().ok_or_else(|| {
        let names = backup.iter().map(|space| space.name.as_str());
        let names: Vec<&str> = names.filter(|name| !WHOLE_CLUSTER_ONLY.contains(name)).collect();
        Error::Failed(format!("the backup has no space {name}; it has: {}", names.join(", ")))
    })
}

fn renamed_space(space: &SpaceJson, name: &str, observer: &dyn Observer) -> Result<SpaceJson, Error> {
    if !is_space_name(name) {
        return Err(Error::Invalid(format!("no space can have this name: {name}")));
    }
    let renamed = SpaceJson { name: name.to_owned(), ..space.clone() };
    let without_rules = SpaceJson {
        name: name.to_owned(),
        id: space.id,
        keys: space.keys,
        bytes: space.bytes,
        ..SpaceJson::default()
    };
    if name != DEFAULT_SPACE {
        return Ok(renamed);
    }
    if renamed != without_rules {
        observer.warn(&format!(
            "the limits and access of {} are not restored: the space {name} cannot have any",
            space.name
        ));
    }
    Ok(without_rules)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::observer::Silent;

    fn select(names: &[&str], new_name: Option<&str>) -> Result<Option<SpaceSelection>, String> {
        let space = |(id, name): (u32, &str)| SpaceJson {
            id,
            name: name.to_owned(),
            keys_max: (id == 2).then_some(7),
            ..SpaceJson::default()
        };
        let backup: Vec<_> = (0..).zip(["default", "access", "billing"]).map(space).collect();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        SpaceSelection::new(&backup, &names, new_name, &Silent).map_err(|failure| failure.to_string())
    }

    /// A renamed space keeps the backup's id and rules, except in `default`; the order of the options does not matter.
    #[test]
    fn spaces_are_selected_and_renamed() {
        assert!(select(&[], None).unwrap().is_none());
        let both = select(&["default", "billing", "default"], None).unwrap().unwrap();
        assert_eq!(both.options, "--space billing --space default");
        for (name, keys_max) in [("copy", Some(7)), ("default", None)] {
            let space = select(&["billing"], Some(name)).unwrap().unwrap().spaces.remove(0);
            assert_eq!((space.name.as_str(), space.id, space.keys_max), (name, 2, keys_max));
        }
    }

    /// An unknown name lists the backup's spaces, and tokens can be neither restored nor overwritten this way.
    #[test]
    fn wrong_names_are_refused() {
        assert_eq!(
            select(&["biling"], None).unwrap_err(),
            "the backup has no space biling; it has: default, billing"
        );
        assert!(select(&["access"], Some("copy")).is_err() && select(&["billing"], Some("access")).is_err());
        assert!(
            select(&["billing", "default"], Some("copy")).is_err()
                && select(&["billing"], Some("../x")).is_err()
        );
    }
}
