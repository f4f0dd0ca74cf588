//! `flotilla etcd`: the way from etcd, and the way back.

use crate::export::{self, EtcdExportArgs};
use crate::import::{self, ImportArgs};
use service_cli::{Failure, ResourceFlags};

/// Move from etcd to flotilla's etcd endpoint, or back.
#[derive(Debug, clap::Args)]
pub(crate) struct EtcdArgs {
    #[command(subcommand)]
    action: EtcdAction,
    #[command(flatten)]
    flags: ResourceFlags,
}

#[derive(Debug, clap::Subcommand)]
enum EtcdAction {
    /// Copy a running etcd with its revisions and leases, and follow it until the switch
    ///
    /// The source is only read, and the tree serves no client until the command has succeeded. When it says that it follows, stop
    /// the source's writers and press Enter. History and passwords are not copied, and leases restart their TTLs.
    #[command(after_long_help = "Example:\n  flotilla etcd import old.internal:2379 --switch-when-idle 30s")]
    Import(ImportArgs),
    /// Write a tree with its revisions, leases and users as a snapshot that etcd restores
    ///
    /// Stop the tree's writers first, and pass the file to `etcdutl snapshot restore`. History and passwords are not copied, and
    /// leases restart their TTLs. The file's folder needs room for twice its size.
    #[command(after_long_help = "Example:\n  flotilla etcd export snapshot.db")]
    Export(EtcdExportArgs),
}

pub(crate) async fn run(EtcdArgs { action, flags }: EtcdArgs) -> Result<(), Failure> {
    match action {
        EtcdAction::Import(args) => import::run(args, flags).await,
        EtcdAction::Export(args) => export::run(args, flags).await,
    }
}
