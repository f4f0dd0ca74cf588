//! Stands in for the backup library in the tests of a [`DatasetKind`](service_host::dataset::DatasetKind).

mod changes;
mod views;
mod writer;

pub use changes::{MemoryChanges, list_sorted};
pub use views::{ClientView, MemoryView};
pub use writer::RecordingWriter;
