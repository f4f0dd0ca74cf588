//! Backups that the nodes take by themselves.

use crate::support::{Cli, RunExt, Shell, one_node, until, until_some};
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

/// A cluster on an older copy of its volume takes no backup, and leaves the newer backup as the latest. With another destination
/// it goes on, but does not create that again once it is gone.
#[tokio::test(flavor = "multi_thread")]
async fn an_older_copy_of_the_volumes_displaces_no_backup() {
    let mut cluster = Cluster::start(one_node()).await;
    let (directory, address) = (cluster.directory().to_owned(), cluster.seeds().remove(0));
    let (shell, cli) = (Shell::new(&directory, &address), Cli::new(&address));
    let wait_for = async |words: &str| {
        until(words, async || cli.text("backup schedule").await.contains(words)).await;
    };
    let schedule = "flotilla backup schedule set --every 366d --keep 1 --yes";
    cluster.kill_all().await;
    shell.text("cp -a n1 copy").await;
    cluster.start_all().await;
    shell
        .text(&format!("for key in a b c d e f; do flotilla kv put $key 1; done; {schedule} $PWD/backups"))
        .await;
    wait_for("next in").await;
    let listed = shell.text("flotilla backup list backups").await;
    assert_eq!(listed.lines().count(), 2, "{listed}");

    cluster.kill_all().await;
    shell.text("rm -r n1; mv copy n1").await;
    cluster.start_all().await;
    shell.text(&format!("{schedule} $PWD/backups")).await;
    wait_for("older than its backup").await;
    shell.run("flotilla backup backups/* --dated --keep 1").await.expect(1, &["older than its backup"]);
    assert_eq!(shell.text("flotilla backup list backups").await, listed);

    shell.text(&format!("{schedule} $PWD/other")).await;
    wait_for("next in").await;
    shell.text(&format!("mv other unmounted; {schedule} --at 04:00 $PWD/other")).await;
    wait_for("mount the disk").await;
    assert!(!directory.join("other").exists());

    let without_room = format!("flotilla backup large --node-data n1 --node-free-bytes-min {}", u64::MAX);
    shell.run(&without_room).await.expect(1, &["cancelled to leave the node"]);
    assert!(!shell.text("ls -A").await.contains("large"));
}
