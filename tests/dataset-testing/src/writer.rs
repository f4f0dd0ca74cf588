//! A writer that records what a kind reports.

use client::Client;
use service_host::chunks::Blob;
use service_host::dataset::{DataFuture, DatasetWriter, ItemChange};
use service_host::{RestoreGap, RestoreTarget};
use std::cell::{Cell, RefCell};
use std::future::ready;

type BlobCopier = Box<dyn Fn(Blob, Vec<u8>) -> DataFuture<'static, Blob>>;

/// Writes through a client. The test creates the spaces.
pub struct RecordingWriter {
    /// It has no fence, unless a test replaces it.
    pub target: RestoreTarget,
    /// The spaces that the kind has asked for.
    pub spaces: RefCell<Vec<String>>,
    /// The kind's warnings.
    pub warnings: RefCell<Vec<String>>,
    /// How many changes the kind has applied.
    pub applied: Cell<usize>,
    /// The items that it has left to the clients that changed them.
    pub outdated: RefCell<Vec<Vec<u8>>>,
    copier: Option<BlobCopier>,
}

impl RecordingWriter {
    /// A writer that copies no blobs.
    pub fn new(client: &Client, gap: RestoreGap) -> Self {
        let target = RestoreTarget::new(client.clone(), gap, |transaction| transaction);
        Self {
            target,
            spaces: RefCell::default(),
            warnings: RefCell::default(),
            applied: Cell::new(0),
            outdated: RefCell::default(),
            copier: None,
        }
    }

    /// `copier` gets a blob of the backup and its owner's key, and returns the new blob.
    #[must_use]
    pub fn with_blob_copier(
        self,
        copier: impl Fn(Blob, Vec<u8>) -> DataFuture<'static, Blob> + 'static,
    ) -> Self {
        Self { copier: Some(Box::new(copier)), ..self }
    }
}

impl DatasetWriter for RecordingWriter {
    fn target(&self) -> &RestoreTarget {
        &self.target
    }

    fn ensure_space<'a>(&'a self, name: &'a str, _: &'a str) -> DataFuture<'a, ()> {
        self.spaces.borrow_mut().push(name.to_owned());
        Box::pin(ready(Ok(())))
    }

    fn copy_blob<'a>(&'a self, blob: Blob, owner: &'a [u8]) -> DataFuture<'a, Blob> {
        self.copier.as_ref().expect("the test has called with_blob_copier")(blob, owner.to_vec())
    }

    fn count_applied(&self, _: &ItemChange) {
        self.applied.set(self.applied.get() + 1);
    }

    fn note_outdated(&self, change: &ItemChange) {
        self.outdated.borrow_mut().push(change.name.clone());
    }

    fn warn(&self, message: &str) {
        self.warnings.borrow_mut().push(message.to_owned());
    }
}
