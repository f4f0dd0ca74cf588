//! The owners of the data directory and of secret files. A node often runs as another user than the one that
//! made them, and "permission denied" alone does not say what to do.

use proto::NodeId;
use rustix::fs::{Access, access};
use rustix::io::Errno;
use service_cli::Failure;
use service_cli::output::write_stderr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Accompanies the advice to change a node's id, after which the node refuses its data directory.
pub(crate) const NEW_ID_ADVICE: &str = "a data directory keeps its first node id: if the cluster never formed, the directory holds no \
                                        keys and can be removed, but keep one that has ever served";

/// Fails if this process cannot write to or create the data directory.
pub(crate) fn check_data_writable(node: NodeId, data: &Path) -> Result<(), Failure> {
    let folder = data.ancestors().find(|folder| folder.exists()).unwrap_or(Path::new("."));
    if access(folder, Access::WRITE_OK | Access::EXEC_OK) != Err(Errno::ACCESS) {
        return Ok(());
    }
    let owner = folder.metadata().map_or("another user".to_owned(), |about| format!("user {}", about.uid()));
    let (own, folder) = (rustix::process::geteuid().as_raw(), folder.display());
    Err(Failure::Failed(format!(
        "{node} may not write to {folder}, which belongs to {owner}, and this process runs as user {own}: give it to that \
         user (chown {own} {folder}), or run as its owner"
    )))
}

/// Tells the operator, on stderr, who must own the secret file that a command has just written for a node.
pub(crate) fn print_required_owner(what: &str, example: &Path) -> Result<(), Failure> {
    let note = format!(
        "Only its owner can read {what}. On the node's machine, the user that runs the node must own it: \
         chown flotilla {}\n",
        example.file_name().unwrap_or_default().display()
    );
    write_stderr(&note).map_err(|error| Failure::Failed(format!("cannot write to stderr: {error}")))
}
