//! The changes applied to a cluster under load. Each stage leaves all nodes ready.

use super::certificates::Certificates;
use crate::cluster::LocalCluster;
use crate::command;
use crate::servers::ServerProcesses;
use anyhow::Result;
use std::fmt;
use std::path::Path;

/// One rolling change.
#[derive(Clone, Copy, Debug)]
pub(super) enum RollingStage<'a> {
    /// Nothing, for comparison.
    Quiet,
    /// Each node is stopped and started again.
    Restart,
    /// Each node is exchanged for this newer release.
    Upgrade(&'a Path),
    /// Each node is exchanged for this older release.
    Back(&'a Path),
    /// Finishes the upgrade with this program, which rules out a rollback.
    Finish(&'a Path),
    /// Each node gets certificates of another authority, while it runs.
    Certificates(&'a Certificates),
}

impl RollingStage<'_> {
    /// In results.
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Quiet => "quiet",
            Self::Restart => "restart",
            Self::Upgrade(_) => "upgrade",
            Self::Back(_) => "back",
            Self::Finish(_) => "finish",
            Self::Certificates(_) => "certificates",
        }
    }

    /// Applies the change to one node at a time.
    ///
    /// # Errors
    /// A node failed the change or was not ready in time.
    pub(super) async fn execute(
        &self,
        cluster: &mut LocalCluster,
        servers: &mut ServerProcesses,
    ) -> Result<()> {
        match self {
            Self::Quiet => Ok(()),
            Self::Restart => cluster.rolling_restart(servers, None).await,
            Self::Upgrade(program) | Self::Back(program) => {
                cluster.rolling_restart(servers, Some(program)).await
            }
            Self::Finish(program) => {
                let nodes: Vec<String> = cluster.http.iter().map(|node| format!("http://{node}")).collect();
                command::run(program, ["upgrade", "finish", "--nodes", &nodes.join(",")]).await
            }
            Self::Certificates(certificates) => certificates.rotate(cluster, servers).await,
        }
    }
}

impl fmt::Display for RollingStage<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Quiet => f.write_str("nothing happens, for comparison"),
            Self::Restart => f.write_str("each node is restarted"),
            Self::Upgrade(program) | Self::Back(program) => {
                write!(f, "each node is exchanged for {}", program.display())
            }
            Self::Finish(_) => f.write_str("the upgrade is finished"),
            Self::Certificates(_) => f.write_str("each node gets certificates of another authority"),
        }
    }
}
