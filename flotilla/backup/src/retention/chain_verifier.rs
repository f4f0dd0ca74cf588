//! Tells whether backups would restore, and reads a base that several of them share only once.

use crate::check::verify_backups;
use crate::format::manifest::StoredBackup;
use crate::observer::Observer;
use std::collections::HashMap;
use std::path::PathBuf;

/// See the module.
pub(crate) struct ChainVerifier<'a> {
    /// Follows the reading of files. `None` reads only manifests.
    reader: Option<&'a dyn Observer>,
    /// By a backup's folder, and whether its packs were included.
    verdicts: HashMap<(PathBuf, bool), bool>,
}

impl<'a> ChainVerifier<'a> {
    pub(crate) fn new(reader: Option<&'a dyn Observer>) -> Self {
        Self { reader, verdicts: HashMap::new() }
    }

    /// Whether `backup` and all that it builds on are intact. One that cannot be read at present is not.
    pub(crate) async fn is_intact(&mut self, backup: &StoredBackup) -> bool {
        let (chain, None) = backup.clone().available_chain() else { return false };
        let Some(observer) = self.reader else { return true };
        let with_packs = backup.manifest.needs_packs();
        for link in chain.chunks(1) {
            let key = (link[0].folder.address.clone(), with_packs);
            if !self.verdicts.contains_key(&key) {
                let damage = verify_backups(link, with_packs, observer).await.err();
                damage
                    .iter()
                    .for_each(|why| observer.warn(&format!("a backup does not count towards --keep: {why}")));
                self.verdicts.insert(key.clone(), damage.is_none());
            }
            if !self.verdicts[&key] {
                return false;
            }
        }
        true
    }
}
