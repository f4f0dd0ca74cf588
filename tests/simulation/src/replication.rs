//! An operator who changes the number of replicas while faults happen, without waiting for the last change to end.

use crate::fleet::Fleet;
use crate::operator::Operator;
use crate::plan::Stream;
use hyper::Method;
use rand::RngExt;
use rand::seq::IndexedRandom;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// Sets the plan's numbers in turn for `time`, through any node.
pub async fn run(fleet: &Fleet, operator: &Operator, time: Duration) {
    let mut rng = Stream::Replication.rng(fleet.plan.seed, 0);
    let until = Instant::now() + time;
    for replicas in fleet.plan.replica_changes.iter().cycle() {
        let pause = Duration::from_millis(rng.random_range(500..10_000));
        if Instant::now() + pause >= until {
            return;
        }
        sleep(pause).await;
        let Some(&via) = fleet.up().choose(&mut rng) else { continue };
        let body = format!(r#"{{"replicas":{replicas}}}"#);
        if let Some((200, _)) = operator.ask(via, Method::PUT, "/v1/cluster/replicas", body).await {
            fleet.tally.count("replicas changed");
        }
    }
}
