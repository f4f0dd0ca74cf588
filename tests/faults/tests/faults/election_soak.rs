//! The election soak. `FLOTILLA_TEST_FAULT_SECONDS` sets its length; the default is ten minutes.

use tests::Fault;

/// With twice as many busy threads as CPUs and 5% of the packets lost, no leader is replaced against its will.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes ten minutes of all CPUs, and needs root, iproute2 and iptables"]
async fn slow_nodes_cause_no_elections() {
    let (_turn, folder) = crate::turn().await;
    let length = Fault::test_duration(600);
    let counts = faults::count_elections(tests::binary(), folder.path(), length).await.unwrap();
    println!("in {length:?}: {counts:?}");
    if counts.writes == 0 || counts.elections + counts.false_crashes > 0 {
        panic!("{counts:?}: the logs are in {}", folder.keep().display());
    }
}
