//! Backups that the nodes take by themselves.

use crate::support::{Cli, Shell, until, until_some};
use tests::{Cluster, Shape};

/// A run passes from a node that fails and from one that dies in it to one that can finish it. Later runs prune its backup.
#[tokio::test(flavor = "multi_thread")]
async fn another_node_takes_over_a_scheduled_backup() {
    let mut cluster = Cluster::prepare(&Shape::default());
    let (directory, first) = (cluster.directory().to_owned(), cluster.seeds().remove(0));
    let (shell, cli) = (Shell::new(&directory, &first), Cli::new(&first));
    // The backups of n1 fail until its file exists, and those of n2 wait at a pipe.
    shell.text("mkfifo stall").await;
    cluster.node(1).set(&format!("backup.environment_file={}", directory.join("variables").display()));
    cluster.node(2).set(&format!("backup.passphrase_file={}", directory.join("stall").display()));
    cluster.node(3).set("backup.enabled=false");
    cluster.start_all().await;
    shell.text("flotilla kv put a 1; flotilla backup schedule set $PWD/backups --every 1s --keep 1").await;
    let status = async || cli.json("backup schedule").await;
    until("n2 has the run", async || status().await["running_on"] == 2).await;

    cli.text("node dead-after 5s").await;
    cluster.node(2).kill().await;
    until("n1 has taken over, and says why it fails", async || {
        let status = status().await;
        status["running_on"] != 2
            && status["last_failure"].to_string().contains("n1: cannot read backup.environment_file")
    })
    .await;
    assert!(cli.text("backup schedule").await.contains("last good backup: none"));

    shell.text("touch variables").await;
    let last_good = async || Some(status().await["last_good"].as_str()?.to_owned());
    let earliest = until_some("a backup succeeds", &last_good).await;
    until("a later one replaces it", async || last_good().await.as_ref() != Some(&earliest)).await;
    assert!(
        earliest.starts_with(directory.join("backups").to_str().unwrap())
            && !std::fs::exists(&earliest).unwrap()
    );
    cli.text("backup schedule remove").await;
    until("the schedule is gone", async || status().await["schedule"].is_null()).await;
}
