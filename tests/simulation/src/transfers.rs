//! An operator who transfers leadership at random while faults happen and clients call.

use crate::fleet::Fleet;
use crate::operator::Operator;
use crate::plan::Stream;
use hyper::Method;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// The highest group that is named. The cluster refuses those that do not exist.
const GROUP_MAX: u64 = 3;

/// Requests transfers for `time`, through any node and to any node.
pub async fn run(fleet: &Fleet, operator: &Operator, time: Duration) {
    let mut rng = Stream::Transfers.rng(fleet.plan.seed, 0);
    let until = Instant::now() + time;
    loop {
        let pause = Duration::from_millis(rng.random_range(300..4_000));
        if Instant::now() + pause >= until {
            return;
        }
        sleep(pause).await;
        let nodes = fleet.nodes();
        let (Some(&via), Some(&to)) = (nodes.choose(&mut rng), nodes.choose(&mut rng)) else { return };
        let path = format!("/v1/cluster/groups/{}/lead?timeout=4000", rng.random_range(0..=GROUP_MAX));
        if let Some((status, _)) = operator.ask(via, Method::POST, &path, format!(r#"{{"node":{to}}}"#)).await
        {
            fleet.tally.count(if status == 200 { "leader transferred" } else { "transfer refused" });
        }
    }
}
