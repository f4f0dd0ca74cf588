//! The folders in which the role `append` may also delete. restic cancels a long backup if it cannot remove its old locks.

use service_host::CustomSetting;
use service_objects::ObjectPath;
use std::str::FromStr;

pub(crate) const LOCK_FOLDERS: CustomSetting = CustomSetting::new::<LockFolders>(
    "lock_folders",
    "",
    "Folders in which keys with the role append may also delete, with commas between them, as \"backups/locks/\" for restic.",
);

/// Each key ends with a slash.
pub(crate) struct LockFolders(Vec<ObjectPath>);

impl LockFolders {
    pub(crate) fn contains(&self, path: &ObjectPath) -> bool {
        self.0.iter().any(|folder| folder.bucket() == path.bucket() && path.key().starts_with(folder.key()))
    }
}

impl FromStr for LockFolders {
    type Err = String;

    fn from_str(list: &str) -> Result<Self, String> {
        let parse = |text: &str| {
            let folder = text.parse().ok().filter(|_| text.ends_with('/'));
            folder.ok_or_else(|| format!("must list folders as BUCKET/FOLDER/, not {text:?}"))
        };
        list.split(',')
            .map(str::trim)
            .filter(|text| !text.is_empty())
            .map(parse)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exception covers the named folders only, and never a whole bucket.
    #[test]
    fn only_named_folders_are_covered() {
        let folders: LockFolders = "one/locks/, two/host/locks/".parse().unwrap();
        let paths = ["one/locks/a", "two/host/locks/a", "two/locks/a", "one/locks2", "one/data/locks/a"];
        assert_eq!(
            paths.map(|path| folders.contains(&path.parse().unwrap())),
            [true, true, false, false, false]
        );
        assert!(["one", "one/", "one/locks", "/"].iter().all(|list| list.parse::<LockFolders>().is_err()));
        assert!("".parse::<LockFolders>().unwrap().0.is_empty());
    }
}
