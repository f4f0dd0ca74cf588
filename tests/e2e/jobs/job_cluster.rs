//! A cluster, and a folder for its workers and for the input and output of their jobs.

use crate::support::{Cli, ClusterExt, ScratchDir, Shell, until_some};
use std::process::Stdio;
use tests::{Cluster, Shape};
use tokio::process::{Child, Command};

pub struct JobCluster {
    pub cluster: Cluster,
    pub folder: ScratchDir,
}

impl JobCluster {
    pub async fn start(shape: Shape) -> Self {
        Self { cluster: Cluster::start(shape.with_few_shards()).await, folder: ScratchDir::new() }
    }

    pub async fn start_with_pubsub(shape: Shape) -> Self {
        let mut cluster = Cluster::prepare(&shape.with_few_shards());
        cluster.enable("pubsub");
        cluster.start_all().await;
        Self { cluster, folder: ScratchDir::new() }
    }

    /// Commands that begin with `subcommand` and run in the folder.
    pub fn cli(&self, subcommand: &str) -> Cli {
        self.cluster.cli().subcommand(subcommand).in_folder(self.folder.root())
    }

    pub fn shell(&self) -> Shell {
        Shell::new(self.folder.root(), &self.cluster.seeds().join(",")).with_variable("LC_ALL", "C")
    }

    pub fn worker_command(&self, name: &str, slots: usize) -> Command {
        let mut command = self.cluster.cli().command(&format!("worker --name {name} --slots {slots}"));
        command.arg("--folder").arg(self.folder.root()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    pub fn worker(&self, name: &str, slots: usize) -> Child {
        self.worker_command(name, slots).spawn().expect("the binary can be started")
    }

    pub async fn await_workers(&self, count: usize) {
        until_some("the workers have registered", async || {
            let known = self.cluster.nodes()[0].get_json("/v1/work").await?;
            (known["workers"].as_array()?.len() >= count).then_some(())
        })
        .await;
    }
}
