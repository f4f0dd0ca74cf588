//! The short form of a run: as the long one, with whatever faults the machine allows.

use crate::{passes, passes_with_replicas};
use faults::Kind;
use std::time::Duration;

/// How long faults are inflicted, one about every second.
const LENGTH: Duration = Duration::from_secs(20);

/// While five clients work on three processes that are killed, stopped, cut off and misled, and whose disks
/// fail, no client sees what a correct store could not have shown, and nothing acknowledged is lost.
#[tokio::test(flavor = "multi_thread")]
async fn clients_see_a_correct_store_under_faults() {
    let report = passes(&Kind::ALL, LENGTH).await;
    assert!(report.faults().0 > 0, "nothing happened");
}

/// Beside slow, narrow and one-way links, writes through the healthy majority resume, and the history stays linearizable.
#[tokio::test(flavor = "multi_thread")]
async fn a_majority_serves_beside_partial_faults() {
    // The three kinds come one after the other from the first second on, for up to 8 s each.
    let report = passes(&Kind::PARTIAL, Duration::from_secs(tests::rounds(30, 25))).await;
    assert_eq!(report.faults().1, Kind::PARTIAL.len());
}

/// Clusters of five replicas, and in the long form of one and three, stay correct while the number changes beside kills and partitions.
#[tokio::test(flavor = "multi_thread")]
async fn the_number_of_replicas_changes_under_faults() {
    let length = Duration::from_secs(tests::rounds(40, 12));
    for replicas in [5, 1, 3].into_iter().take(tests::rounds(3, 1)) {
        passes_with_replicas(replicas, &[Kind::Replicas, Kind::Kill, Kind::Halves], length).await;
    }
}
