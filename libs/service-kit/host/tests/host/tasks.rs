//! Tasks: where they run, how often at once, and what becomes of them when they fail.

use crate::network::Network;
use crate::rig::Node;
use service_host::{Host, NodeId, Parts, Settings, Task};
use std::future::pending;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use test_support::eventually;
use tokio::time::{Instant, sleep};

/// The nodes on which a task runs, and the most that there were at once.
#[derive(Clone, Default)]
struct RunningTasks(Arc<Mutex<(Vec<NodeId>, usize)>>);

struct RunningGuard(RunningTasks, NodeId);

impl RunningTasks {
    fn enter(&self, node: NodeId) -> RunningGuard {
        let mut census = self.0.lock().expect("no test panics here");
        census.0.push(node);
        census.1 = census.1.max(census.0.len());
        RunningGuard(self.clone(), node)
    }

    fn only(&self) -> Option<NodeId> {
        self.0.lock().expect("no test panics here").0.first().copied()
    }

    fn most(&self) -> usize {
        self.0.lock().expect("no test panics here").1
    }
}

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.0.lock().expect("no test panics here").0.retain(|node| *node != self.1);
    }
}

/// The task runs on one node at a time: when its node is cut off it stops there before it begins elsewhere, a node that
/// comes back does not run it again, and one that stops in good order hands it on at once.
#[tokio::test(start_paused = true)]
async fn one_node_at_a_time() {
    let (network, census) = (Network::calm(), RunningTasks::default());
    let mut nodes = Vec::new();
    for id in 1..=3 {
        let census = census.clone();
        let alone = move |_: &Host| {
            let census = census.clone();
            let work = move |host: Host| {
                let census = census.clone();
                async move {
                    let _here = census.enter(host.node());
                    pending().await
                }
            };
            Parts::new().task(Task::on_one_node("alone", work))
        };
        let node = Node::new(&network, id, Settings::default(), alone).await;
        node.services.start().await;
        nodes.push((NodeId(id), node));
    }
    for _ in 0..3 {
        let first = eventually("the task runs", async || census.only()).await;
        let cut = &nodes.iter().find(|(id, _)| *id == first).expect("one of the nodes").1.link;
        cut.cut(true);
        let next =
            eventually("another node takes over", async || census.only().filter(|node| *node != first)).await;
        cut.cut(false);
        sleep(Duration::from_secs(30)).await;
        assert_eq!(census.only(), Some(next), "it stays where it is");
    }
    let holder = census.only().expect("it runs");
    let at = nodes.iter().position(|(id, _)| *id == holder).expect("one of the nodes");
    let began = Instant::now();
    nodes.swap_remove(at).1.services.stop(Duration::from_secs(5)).await;
    eventually("it was handed on", async || census.only()).await;
    assert!(
        began.elapsed() < Duration::from_secs(4),
        "without waiting for anything to run out: {:?}",
        began.elapsed()
    );
    assert_eq!(census.most(), 1);
}

/// A task that panics starts again after pauses that grow, and the tasks beside it notice nothing.
#[tokio::test(start_paused = true)]
async fn task_failures_are_isolated() {
    let starts = Arc::new(Mutex::new(Vec::new()));
    let seen = starts.clone();
    let parts = move |_: &Host| {
        let starts = starts.clone();
        let bad = move |_| {
            starts.lock().expect("no test panics here").push(Instant::now());
            async { panic!("on purpose") }
        };
        let good = |_| pending();
        Parts::new().task(Task::on_every_node("bad", bad)).task(Task::on_every_node("good", good))
    };
    let node = Node::new(&Network::calm(), 1, Settings::default(), parts).await;
    node.services.start().await;
    eventually("it has failed five times", async || (node.part("bad").failures == 5).then_some(())).await;
    let starts = seen.lock().expect("no test panics here").clone();
    let pauses: Vec<u128> = starts.windows(2).map(|pair| (pair[1] - pair[0]).as_millis() / 100).collect();
    assert_eq!(pauses, [1, 2, 4, 8]);
    let bad = node.part("bad");
    assert_eq!((bad.state, bad.last_failure.as_deref()), ("failed", Some("panicked: on purpose")));
    let good = node.part("good");
    assert_eq!((good.state, good.failures), ("running", 0));
}

/// A task that is done does not run again, on this node or another, until its node stops.
#[tokio::test(start_paused = true)]
async fn finished_task_does_not_restart() {
    let (network, runs) = (Network::calm(), Arc::new(Mutex::new(0)));
    let mut nodes = Vec::new();
    for id in 1..=2 {
        let runs = runs.clone();
        let parts = move |_: &Host| {
            let runs = runs.clone();
            let once = move |_| {
                *runs.lock().expect("no test panics here") += 1;
                async { Ok(()) }
            };
            Parts::new().task(Task::on_one_node("once", once))
        };
        let node = Node::new(&network, id, Settings::default(), parts).await;
        node.services.start().await;
        nodes.push(node);
    }
    sleep(Duration::from_secs(120)).await;
    assert_eq!(*runs.lock().expect("no test panics here"), 1);
    let mut states: Vec<&str> = nodes.iter().map(|node| node.part("once").state).collect();
    states.sort_unstable();
    assert_eq!(states, ["done", "waiting"]);
}

/// After a pause no task goes on with what it knew before: each starts anew, on its own node, unless it has opted out or is done.
#[tokio::test(start_paused = true)]
async fn tasks_start_anew_after_a_pause() {
    let events = Arc::new(Mutex::new(Vec::new()));
    let noted = events.clone();
    let work = move |name: &'static str, seconds: u64| {
        let noted = noted.clone();
        move |_: Host| {
            let noted = noted.clone();
            async move {
                noted.lock().unwrap().push(format!("{name} reads"));
                sleep(Duration::from_secs(seconds)).await;
                noted.lock().unwrap().push(format!("{name} writes"));
                Ok(())
            }
        }
    };
    let parts = move |_: &Host| {
        Parts::new()
            .task(Task::on_every_node("every", work("every", 3)))
            .task(Task::on_one_node("one", work("one", 3)))
            .task(Task::on_one_node("done", work("done", 0)))
            .task(Task::on_every_node("survivor", work("survivor", 3)).survive_pauses())
    };
    let network = Network::calm();
    let node = Node::new(&network, 1, Settings::default(), parts).await;
    node.services.start().await;
    let take = async |count: usize| {
        let taken = async || {
            Some(events.lock().unwrap())
                .filter(|events| events.len() >= count)
                .map(|mut events| events.split_off(0))
        };
        let mut taken = eventually("the tasks run", taken).await;
        taken.sort();
        taken
    };
    assert_eq!(take(5).await, ["done reads", "done writes", "every reads", "one reads", "survivor reads"]);
    // All timers are due at once, as after SIGCONT; the turn of "one" is not over yet.
    tokio::time::advance(Duration::from_secs(4)).await;
    assert_eq!(take(3).await, ["every reads", "one reads", "survivor writes"]);
    assert_eq!(take(2).await, ["every writes", "one writes"]);
    assert_eq!((node.part("one").failures, node.part("done").state), (0, "done"));
}
