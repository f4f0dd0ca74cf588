//! Tells whether backups would restore, and reads a base that several of them share only once.

use super::manifest::StoredBackup;
use super::verify_backups;
use std::collections::HashMap;
use std::path::PathBuf;

/// How much of a backup is read.
#[derive(Clone, Copy)]
pub(super) enum VerificationDepth {
    FileNames,
    Checksums,
}

/// See the module.
pub(super) struct ChainVerifier {
    depth: VerificationDepth,
    /// By a backup's folder, and whether its packs were included.
    verdicts: HashMap<(PathBuf, bool), bool>,
}

impl ChainVerifier {
    pub(super) fn new(depth: VerificationDepth) -> Self {
        Self { depth, verdicts: HashMap::new() }
    }

    /// Whether `backup` and all that it builds on are intact. One that cannot be read at present is not.
    pub(super) async fn is_intact(&mut self, backup: &StoredBackup) -> bool {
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
        match self.depth {
            VerificationDepth::FileNames => {
                let packs = link.manifest.pack_names().filter(|_| with_packs);
                link.folder.has_files(link.manifest.parts.iter().chain(packs))
            }
            VerificationDepth::Checksums => verify_backups(std::slice::from_ref(link), with_packs)
                .await
                .inspect_err(|why| tracing::warn!("a backup does not count towards --keep: {why}"))
                .is_ok(),
        }
    }
}
