//! Tells whether backups would restore, and reads a base that several of them share only once.

use crate::check::verify_backups;
use crate::format::manifest::StoredBackup;
use crate::observer::Observer;
use std::collections::HashMap;
use std::path::PathBuf;

/// See the module.
pub(crate) struct ChainVerifier<'a> {
    /// Follows the reading of files. `None` only checks that they exist.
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
        let with_packs = backup.manifest.needs_packs();
        for link in &chain {
            let key = (link.folder.address.clone(), with_packs);
            let is_intact = match self.verdicts.get(&key) {
                Some(verdict) => *verdict,
                None => self.verify_link(link, with_packs).await,
            };
            self.verdicts.insert(key, is_intact);
            if !is_intact {
                return false;
            }
        }
        true
    }

    async fn verify_link(&self, link: &StoredBackup, with_packs: bool) -> bool {
        let Some(observer) = self.reader else {
            let packs = link.manifest.pack_names().filter(|_| with_packs);
            return link.folder.has_files(link.manifest.parts.iter().chain(packs));
        };
        verify_backups(std::slice::from_ref(link), with_packs, observer)
            .await
            .inspect_err(|why| observer.warn(&format!("a backup does not count towards --keep: {why}")))
            .is_ok()
    }
}
