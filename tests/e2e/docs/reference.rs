//! The reference pages that only a running cluster can confirm. The binary's unit tests generate those on settings and commands.

mod metric_names;
mod metrics;
mod ports;

use crate::support::DevCluster;
use test_support::read_page;

/// The page of settings lists those as cluster-wide that a cluster does.
#[tokio::test(flavor = "multi_thread")]
async fn cluster_wide_settings_are_marked() {
    let (_, part) = read_page("../docs/reference/settings.md").split_once("generated: cluster-wide").unwrap();
    let items = part.lines().take_while(|line| !line.contains("end generated"));
    let mut listed = Vec::from_iter(items.filter_map(|line| line.split('`').nth(1)));
    listed.sort_unstable();
    let dev = DevCluster::start(&["--nodes", "1", "--only", "sample"]).await;
    let reply = dev.api(1).retry("GET /v1/services/settings", "").await.json();
    let names = reply["settings"].as_array().unwrap().iter().map(|it| it["name"].as_str().unwrap());
    assert_eq!(
        listed,
        Vec::from_iter(names),
        "exactly these must name `flotilla setting` in their descriptions"
    );
}
