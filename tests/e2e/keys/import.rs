//! A whole word list in and out again, across the death of the leader.

use crate::support::{ChildExt, WordList};
use tests::{Cluster, Shape, eventually};
use tokio::time::Instant;

/// An import of the word list goes on when the leader is killed half-way, confirms every line, and an export gives the
/// same file again, byte for byte.
#[tokio::test(flavor = "multi_thread")]
async fn word_list_survives_its_leader() {
    let words = WordList::new(40_000);
    let lines = words.lines as u64;
    let mut cluster = Cluster::start(Shape::default()).await;
    let import = tokio::spawn(words.start_import(&cluster).finish());
    let halfway = format!("half of {lines} lines are imported");
    eventually(&halfway, || async {
        assert!(!import.is_finished(), "the import was over before the leader could be killed");
        let status = cluster.nodes()[0].get_json("/v1/status").await?;
        let replica = status["groups"].as_array()?.iter().find(|replica| replica["id"] == 1)?;
        (replica["keys"].as_u64()? >= lines / 2).then_some(())
    })
    .await;
    cluster.kill_leader(1).await;
    let killed = Instant::now();
    assert!(!import.is_finished(), "the import was over before the leader was killed");
    let import = import.await.expect("the import's task ends");
    println!("the rest of the import took {:?} after the leader's death", killed.elapsed());
    assert_eq!(import.code(), Some(0), "{}", import.stderr);
    cluster.start_all().await;
    println!("all nodes were ready {:?} after it", killed.elapsed());
    words.assert_exported(&cluster).await;
}
