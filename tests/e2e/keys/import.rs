//! A whole word list in and out again, across the death of the leader.

use crate::support::{ClusterExt, WordList};
use tests::{Cluster, Shape, eventually};

/// An import of the word list goes on when the leader is killed half-way, confirms every line, and an export gives the
/// same file again, byte for byte.
#[tokio::test(flavor = "multi_thread")]
async fn word_list_survives_its_leader() {
    let words = WordList::new(40_000);
    let lines = words.lines as u64;
    let mut cluster = Cluster::start(Shape::default()).await;
    let cli = cluster.cli();
    let kill = async {
        eventually(&format!("half of {lines} lines are imported"), || async {
            let status = cluster.nodes()[0].get_json("/v1/status").await?;
            let replica = status["groups"].as_array()?.iter().find(|replica| replica["id"] == 1)?;
            (replica["keys"].as_u64()? >= lines / 2).then_some(())
        })
        .await;
        cluster.kill_leader(1).await;
    };
    words.import(cli, 5, kill).await;
    cluster.start_all().await;
    words.assert_exported(&cluster).await;
}
