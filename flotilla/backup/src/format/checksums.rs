//! Verifies a backup's files against its `SHA256SUMS`, and tells damage from a store that cannot be read at present.

use super::manifest::{SEALED_MANIFEST, SUMS, StoredBackup};
use crate::error::Error;
use crate::store::path::{BackupPath, MANIFEST};
use crate::store::stream::is_file_intact;
use rustix::io::Errno;
use std::collections::HashMap;
use std::sync::mpsc;
use std::{io, iter, thread};

/// How many files [`StoredBackup::verify_files`] reads at once. Few, because it also runs beside a node.
const PARALLEL_FILES: usize = 2;

/// Verifies the named file, and reports the length of each piece.
type FileVerifier<'a> = &'a (dyn Fn(&str, &dyn Fn(u64)) -> Result<(), FileProblem> + Sync);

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
    /// Verifies the files' checksums, yielding each file's problem, if any. `on_read` counts bytes.
    ///
    /// # Errors
    /// If the checksums cannot be read.
    pub(crate) fn verify_files(
        &self,
        with_packs: bool,
        on_read: impl Fn(u64),
    ) -> Result<impl Iterator<Item = Option<String>>, Error> {
        let verdicts = self
            .file_verdicts(with_packs, PARALLEL_FILES, on_read)
            .map_err(|problem| Error::Failed(problem.to_string()))?;
        Ok(verdicts.map(|verdict| verdict.err().map(|problem| problem.to_string())))
    }

    /// Stops at the first problem.
    pub(crate) async fn verify_all_files(&self) -> Result<(), FileProblem> {
        for verdict in self.file_verdicts(true, 1, drop)? {
            verdict?;
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Whether `manifest.json` is what was written.
    pub(crate) fn has_intact_manifest(&self) -> bool {
        self.file_verdicts(false, 1, drop).is_ok_and(|mut verdicts| matches!(verdicts.next(), Some(Ok(()))))
    }

    /// About how much [`verify_files`](Self::verify_files) reads; `None` if a file is missing, or the folder cannot be listed.
    pub(crate) fn bytes_to_verify(&self, with_packs: bool) -> Option<u64> {
        self.folder.total_file_bytes(self.verified_data_files(with_packs)).ok()
    }

    fn verified_data_files(&self, with_packs: bool) -> impl Iterator<Item = &String> {
        self.manifest.parts.iter().chain(self.manifest.pack_names().filter(move |_| with_packs))
    }

    fn file_verdicts(
        &self,
        with_packs: bool,
        parallel_files: usize,
        on_read: impl Fn(u64),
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
        let verify = move |name: &str, on_read: &dyn Fn(u64)| match sums.get(name) {
            Some(sum) if name == MANIFEST => verify_file(&folder.join_plain(name), sum, on_read),
            Some(sum) => verify_file(&folder.join(name), sum, on_read),
            None => Err(FileProblem::Damaged(format!(
                "{} is damaged: it lacks the checksum of {name}",
                path.display()
            ))),
        };
        let rounds = iter::from_fn(move || {
            let round = Vec::from_iter(names.by_ref().take(parallel_files));
            let (first, others) = round.split_first()?;
            Some(verify_in_parallel(first, others, &verify, &on_read))
        });
        Ok(rounds.flatten())
    }
}

/// Verifies `first` on this thread, and the `others` on their own where these can start. The verdicts keep that order.
fn verify_in_parallel(
    first: &str,
    others: &[&str],
    verify: FileVerifier<'_>,
    on_read: &dyn Fn(u64),
) -> Vec<Result<(), FileProblem>> {
    thread::scope(|scope| {
        let (sender, lengths) = mpsc::channel::<u64>();
        let mut threads = Vec::new();
        for &name in others {
            let sender = sender.clone();
            let report = move |bytes: u64| sender.send(bytes).expect("the receiver waits for all senders");
            threads.push((name, thread::Builder::new().spawn_scoped(scope, move || verify(name, &report))));
        }
        drop(sender);
        let mut verdicts = vec![verify(first, &|bytes| on_read(bytes + lengths.try_iter().sum::<u64>()))];
        lengths.iter().for_each(on_read);
        verdicts.extend(threads.into_iter().map(|(name, thread)| match thread {
            Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
            Err(_) => verify(name, on_read),
        }));
        verdicts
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
    use std::cell::Cell;

    /// Each file gets its own verdict, and the bytes of all threads are counted.
    #[test]
    fn parallel_verdicts_keep_their_order() {
        let verify = |name: &str, on_read: &dyn Fn(u64)| {
            on_read(7);
            if name == "bad" { Err(FileProblem::Damaged(name.to_owned())) } else { Ok(()) }
        };
        let total = Cell::new(0_u64);
        let verdicts =
            verify_in_parallel("a", &["b", "bad"], &verify, &|bytes| total.set(total.get() + bytes));
        assert!(matches!(verdicts[..], [Ok(()), Ok(()), Err(_)]));
        assert_eq!(total.get(), 21);
    }
}
