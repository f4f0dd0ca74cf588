//! Verifies a backup's files against its `SHA256SUMS`, and tells damage from a store that cannot be read at present.

use super::manifest::{SEALED_MANIFEST, SUMS, StoredBackup};
use crate::store::path::{BackupPath, MANIFEST};
use crate::store::stream::is_file_intact;
use rustix::io::Errno;
use std::collections::HashMap;
use std::{io, iter, thread};

/// Why a file has failed its verification.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileProblem {
    /// It is missing, changed, or on a failing disk.
    #[error("{0}")]
    Damaged(String),
    /// It may be intact.
    #[error("{0}")]
    Unreadable(String),
}

impl FileProblem {
    fn from_read_error(error: &io::Error, message: String) -> Self {
        let is_lost =
            error.kind() == io::ErrorKind::NotFound || error.raw_os_error() == Some(Errno::IO.raw_os_error());
        if is_lost { Self::Damaged(message) } else { Self::Unreadable(message) }
    }
}

impl StoredBackup {
    /// Stops at the first problem.
    pub(crate) async fn verify_all_files(&self) -> Result<(), FileProblem> {
        for verdict in self.verify_files(true, 1, drop)? {
            verdict?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Whether `manifest.json` is what was written.
    pub(crate) fn has_intact_manifest(&self) -> bool {
        self.verify_files(false, 1, drop).is_ok_and(|mut verdicts| matches!(verdicts.next(), Some(Ok(()))))
    }

    /// About how much [`verify_files`](Self::verify_files) reads; `None` if a file is missing, or the folder cannot be listed.
    pub(crate) fn bytes_to_verify(&self, with_packs: bool) -> Option<u64> {
        self.folder.total_file_bytes(self.verified_data_files(with_packs)).ok()
    }

    fn verified_data_files(&self, with_packs: bool) -> impl Iterator<Item = &String> {
        self.manifest.parts.iter().chain(self.manifest.pack_names().filter(move |_| with_packs))
    }

    /// Verifies the files' checksums, and yields each file's verdict. `on_read` counts bytes.
    pub(crate) fn verify_files(
        &self,
        with_packs: bool,
        parallel_files: usize,
        on_read: impl Fn(u64) + Sync,
    ) -> Result<impl Iterator<Item = Result<(), FileProblem>>, FileProblem> {
        let path = self.folder.join(SUMS);
        let bytes = path.read_plain_file().map_err(|error| {
            FileProblem::from_read_error(&error, path.io_failure("read", &error).to_string())
        })?;
        let text = String::from_utf8_lossy(&bytes);
        let lines = text.lines().filter_map(|line| line.split_once("  "));
        let sums: HashMap<String, String> =
            lines.map(|(sum, name)| (name.to_owned(), sum.to_owned())).collect();
        let data = self.verified_data_files(with_packs);
        let sealed = self.manifest.encryption.as_ref().map(|_| SEALED_MANIFEST);
        let mut names = [MANIFEST].into_iter().chain(sealed).chain(data.map(String::as_str));
        let folder = &self.folder;
        let verify = move |name: &str| match sums.get(name) {
            Some(sum) if name == MANIFEST => verify_file(&folder.join_plain(name), sum, &on_read),
            Some(sum) => verify_file(&folder.join(name), sum, &on_read),
            None => Err(FileProblem::Damaged(format!(
                "{} is damaged: it lacks the checksum of {name}",
                path.display()
            ))),
        };
        let rounds = iter::from_fn(move || {
            let round = Vec::from_iter(names.by_ref().take(parallel_files));
            let (first, others) = round.split_first()?;
            Some(verify_in_parallel(first, others, &verify))
        });
        Ok(rounds.flatten())
    }
}

/// Verifies `first` on this thread, and the `others` on their own where these can start. The verdicts keep that order.
fn verify_in_parallel<T: Send>(first: &str, others: &[&str], verify: &(impl Fn(&str) -> T + Sync)) -> Vec<T> {
    thread::scope(|scope| {
        let threads = Vec::from_iter(
            others.iter().map(|name| thread::Builder::new().spawn_scoped(scope, || verify(name))),
        );
        let later = iter::zip(others, threads).map(|(name, thread)| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => verify(name),
        });
        iter::once(verify(first)).chain(later).collect()
    })
}

fn verify_file(path: &BackupPath, sum: &str, on_read: &dyn Fn(u64)) -> Result<(), FileProblem> {
    let name = path.display();
    match is_file_intact(path, sum, on_read) {
        Ok(true) => Ok(()),
        Ok(false) => Err(FileProblem::Damaged(format!("{name} is damaged: it is not what was written"))),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(FileProblem::Damaged(format!("{name} is missing")))
        }
        Err(error) => Err(FileProblem::from_read_error(&error, format!("{name} cannot be read: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parallel_verdicts_keep_their_order() {
        assert_eq!(verify_in_parallel("a", &["bb", "ccc"], &str::len), [1, 2, 3]);
    }
}
