//! One run: a seed, from the first start to the verdict.

use crate::aftermath::{expire_over_restarts, write_among_transactions};
use crate::agreed::Agreed;
use crate::clients::{Workload, shown, told};
use crate::comings::Comings;
use crate::faults::Faults;
use crate::fleet::{Fleet, agreed_host, client_host, operator_host, walker_host, watcher_host};
use crate::http::{Http, Mishaps, SharedMishaps};
use crate::node_returns::NodeReturns;
use crate::operator::{GroupMembers, Operator};
use crate::partial_faults::write_beside_partial_fault;
use crate::plan::{Plan, Stream, seed_of};
use crate::replay::TimelineRecorder;
use crate::replication;
use crate::report::{Check, Report};
use crate::sentinel::Sentinel;
use crate::trace::Trace;
use crate::transfers;
use crate::walkers::Walker;
use crate::wire::{Detail, Plug, Wire};
use checker::register::State;
use checker::{Core, End, History, Limits, Verdict, check};
use common::task::SpawnBoxed;
use hyper::Method;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

/// How long the cluster may take to be formed.
const FORMING_TIME_MAX: Duration = Duration::from_secs(60);

/// How long the cluster may take to come to rest once everything is mended.
const REST_TIME_MAX: Duration = Duration::from_secs(120);

/// How old a copy of a disk is when it is put back.
const COPY_AGE: Duration = Duration::from_secs(3);

/// Shorter runs leave out what takes longer than they do: nodes that go and come back, and what must hold within a time.
const LONG: Duration = Duration::from_secs(20);

/// One of so many seeds restarts all nodes at the end: that takes longer than everything else.
const RESTARTS_EVERY: u64 = 8;

/// How often it is looked whether it has.
const LOOK: Duration = Duration::from_millis(200);

/// Limits on the report of an invalid history: states per key, and characters per state or reply.
const STATES_SHOWN: usize = 3;
const TOLD_CHARS: usize = 160;

/// As much as the main thread of a program has.
const STACK_BYTES: usize = 8 << 20;

/// Runs a plan; prints every event if the options enable that, and shows the replicas to `recorder`.
///
/// It has a thread of its own, whose hash maps order their keys by the seed alone: by how many others were made in a
/// thread before, too, and one that logs makes some.
///
/// # Errors
/// Where no thread or runtime can be had.
///
/// # Panics
/// Where the simulation itself does; a panic in one of its tasks is theirs.
pub fn run(plan: Plan, prints: bool, recorder: Option<TimelineRecorder>) -> std::io::Result<Report> {
    on_own_thread(move || {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        Ok(runtime.block_on(simulate(plan, prints, recorder)))
    })
}

/// Calls `run` on a new thread; [`run`] says why.
pub(crate) fn on_own_thread(
    run: impl FnOnce() -> std::io::Result<Report> + Send + 'static,
) -> std::io::Result<Report> {
    let thread = std::thread::Builder::new().name("simulation".into()).stack_size(STACK_BYTES).spawn(run)?;
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

async fn simulate(plan: Plan, prints: bool, recorder: Option<TimelineRecorder>) -> Report {
    let (seed, time) = (plan.seed, plan.time);
    raftstore::seed(seed_of(seed, Stream::Product, 0));
    if let Some(mutation) = plan.mutation {
        raftstore::mutation::turn_on(mutation);
    }
    let trace = Trace::new(prints);
    trace.note(format_args!("{plan:?}"));
    let fleet = Fleet::new(plan, &trace);
    let workload = Workload::new(&fleet);
    live(&fleet, &workload, time, recorder).await;
    if !fleet.violations.any() {
        match check(&workload.history(), &Limits::default()) {
            Verdict::Linearizable => {}
            Verdict::NotLinearizable(failure) => {
                let key = String::from_utf8_lossy(&failure.key).into_owned();
                fleet
                    .violations
                    .add(Check::Linearizability, unexplained(&workload.history(), &key, &failure.core));
            }
            Verdict::Unknown(exceeded) => {
                fleet.violations.add(Check::Linearizability, format!("the check was given up: {exceeded}"))
            }
        }
    }
    let ((hash, events), (operations, answered)) = (trace.hash(), workload.counts());
    Report {
        seed,
        trace_hash: format!("{hash:016x}"),
        events,
        operations,
        answered,
        faults: fleet.tally.counts(),
        checked: BTreeMap::new(),
        simulated_ms: trace.now_ns() / 1_000_000,
        violations: fleet.violations.list(),
    }
}

/// Where a key's history goes wrong: the call that does not fit, and what the key may hold before it.
fn unexplained(history: &History, key: &str, core: &Core<State>) -> String {
    let short = |text: String| text.chars().take(TOLD_CHARS).collect::<String>();
    let state = |state: &State| match state {
        State::Absent => "nothing".to_owned(),
        State::Present { value, version } => {
            let value = value.as_deref().map(String::from_utf8_lossy);
            short(format!("version {version:?} {}", value.unwrap_or_default()))
        }
    };
    let calls = history.calls();
    let stuck = &calls[core.stuck];
    let end = match &stuck.end {
        End::Answered(answer) => told(answer),
        other => format!("{other:?}"),
    };
    let call = short(format!("{} told {end}", shown(stuck.operation)));
    let states: Vec<String> = core.states.iter().take(STATES_SHOWN).map(state).collect();
    let count = core.prefix.len();
    format!("key {key}: after {count} calls it holds {}; that does not explain {call}", states.join(" or "))
}

fn caller(fleet: &Fleet, host: &str, mishaps: &SharedMishaps) -> Http {
    let network = fleet.network.host(host);
    let wire = Wire::new(network, host, &Plug::default(), &fleet.trace, Detail::Length);
    Http::new(Arc::new(wire), mishaps.clone(), fleet.violations.clone())
}

/// From the first start until the last read.
async fn live(
    fleet: &Arc<Fleet>,
    workload: &Arc<Workload>,
    time: Duration,
    recorder: Option<TimelineRecorder>,
) {
    let mishaps = SharedMishaps::default();
    let operator = Operator::new(fleet, caller(fleet, &operator_host(), &SharedMishaps::default()));
    for node in fleet.nodes() {
        fleet.start_or_lose(node).await;
    }
    let sentinel = Sentinel::new(fleet);
    let mut watchers = JoinSet::new();
    watchers.spawn_boxed(sentinel.clone().run());
    watchers
        .spawn_boxed(fleet.clone().monitor(move |fleet| recorder.iter().for_each(|it| it.observe(fleet))));
    if let Err(missing) = ready(fleet, &operator, FORMING_TIME_MAX).await {
        return fleet.violations.add(Check::Rest, format!("the cluster is not formed: {missing}"));
    }
    operator.set_dead_after().await;
    let mut callers = JoinSet::new();
    let agreed = match agree(fleet, workload, &mishaps, &mut callers).await {
        Ok(agreed) => agreed,
        Err(why) => return fleet.violations.add(Check::Refusals, format!("nobody can begin: {why}")),
    };
    let calls_each = fleet.plan.calls;
    for number in 1..=fleet.plan.clients {
        let (workload, http) = (workload.clone(), caller(fleet, &client_host(number), &mishaps));
        callers.spawn_boxed(async move {
            let client = workload.connect(number, http).await;
            let mut calls = JoinSet::new();
            if number == 1 {
                calls.spawn_boxed(workload.clone().weigh_down(client.clone()));
            }
            for call in 0..calls_each {
                calls.spawn_boxed(workload.clone().call_on(client.clone(), number, call));
            }
            while calls.join_next().await.is_some() {}
        });
    }
    for number in 1..=fleet.plan.walkers {
        let http = caller(fleet, &walker_host(number), &SharedMishaps::default());
        callers.spawn_boxed(Walker::new(fleet, workload, http, number).run());
    }
    let troubles = async {
        let faults = Faults::new(fleet, &mishaps).run(time);
        let comings = Comings::new(fleet, &operator).run(time);
        let returns = async {
            if fleet.plan.is_full() && time >= LONG {
                NodeReturns::new(fleet, &operator).run(time).await;
            }
        };
        let transfers = async {
            if fleet.plan.is_full() {
                transfers::run(fleet, &operator, time).await;
            }
        };
        let replication = replication::run(fleet, &operator, time);
        tokio::join!(biased; faults, operator.clone().run(time), comings, returns, transfers, replication);
    };
    tokio::select! {
        biased;
        () = violated(fleet) => return,
        () = troubles => {}
    }
    *crate::lock(&mishaps) = Mishaps::default();
    if fleet.plan.puts_back {
        tokio::select! {
            biased;
            () = violated(fleet) => return,
            () = put_back(fleet, &operator) => {}
        }
    }
    workload.end();
    fleet.trace.note(format_args!("everything is mended"));
    let ended = async { while callers.join_next().await.is_some() {} };
    tokio::select! {
        biased;
        () = violated(fleet) => return,
        () = ended => {}
    }
    if let Err(unrest) = rest(fleet, &operator, &sentinel).await {
        return fleet.violations.add(Check::Rest, format!("the cluster does not come to rest: {unrest}"));
    }
    let client = workload.connect(1 << 20, caller(fleet, &client_host(1), &mishaps)).await;
    if !workload.read_all(&client).await {
        fleet.violations.add(Check::Rest, "a key cannot be read though everything is mended");
    }
    if let Some(agreed) = agreed {
        agreed.judge(&client.client()).await;
        if time >= LONG {
            write_among_transactions(fleet, &client.client()).await;
        }
        if time >= LONG && fleet.plan.seed.is_multiple_of(RESTARTS_EVERY) {
            expire_over_restarts(fleet, &client.client()).await;
        } else if time >= LONG && fleet.plan.is_redundant() {
            write_beside_partial_fault(fleet, &operator).await;
        }
    }
}

/// Those who rely on each other, where everything takes part.
async fn agree(
    fleet: &Arc<Fleet>,
    workload: &Arc<Workload>,
    mishaps: &SharedMishaps,
    callers: &mut JoinSet<()>,
) -> Result<Option<Agreed>, client::Error> {
    if !fleet.plan.is_full() {
        return Ok(None);
    }
    let connected = async |host: fn(u64) -> String, first: u64, count: u64| {
        let mut clients = Vec::new();
        for number in 1..=count {
            let http = caller(fleet, &host(number), mishaps);
            clients.push(workload.connect(first + number, http).await.client());
        }
        clients
    };
    let watching = connected(watcher_host, 1 << 21, Agreed::WATCHERS).await;
    let others = connected(agreed_host, 1 << 22, Agreed::OTHERS).await;
    Agreed::begin(fleet, workload, (watching, others), callers).await.map(Some)
}

/// Restores a node's disk from a copy made while it ran, with calls in flight and no other fault: one of three nodes may forget
/// what it acknowledged, if the others are available to detect that.
async fn put_back(fleet: &Fleet, operator: &Operator) {
    for node in fleet.down() {
        fleet.start_or_lose(node).await;
    }
    if let Err(missing) = ready(fleet, operator, REST_TIME_MAX).await {
        return fleet.trace.note(format_args!("no disk is put back: {missing}"));
    }
    let (seed, up) = (fleet.plan.seed, fleet.up());
    let Some(node) = up.into_iter().cycle().nth(usize::try_from(seed % 5).unwrap_or_default()) else {
        return;
    };
    let older = fleet.disk(node).duplicate().crash(seed);
    sleep(COPY_AGE).await;
    fleet.crash(node, seed, false).await;
    if fleet.put_back(node, older) {
        fleet.tally.count("put back");
    }
    fleet.start_or_lose(node).await;
}

/// Ends once something was seen that must not be.
async fn violated(fleet: &Fleet) {
    while !fleet.violations.any() {
        sleep(LOOK).await;
    }
}

/// Waits until all nodes that can run do and say that they are ready.
async fn ready(fleet: &Fleet, operator: &Operator, within: Duration) -> Result<(), String> {
    let until = Instant::now() + within;
    loop {
        let mut missing = None;
        for node in fleet.nodes().into_iter().filter(|node| !fleet.lost().contains(node)) {
            match operator.ask(node, Method::GET, "/readyz", String::new()).await {
                Some((200, _)) => {}
                Some((status, body)) => {
                    missing = Some(format!("n{node} says {status}: {}", String::from_utf8_lossy(&body)));
                }
                None => missing = Some(format!("n{node} does not answer")),
            }
        }
        match missing {
            None => return Ok(()),
            Some(missing) if Instant::now() >= until => return Err(missing),
            Some(_) => sleep(LOOK).await,
        }
    }
}

/// Waits until nothing is left to do: all nodes ready, no shard moves pending, all groups whole, all replicas even.
async fn rest(fleet: &Fleet, operator: &Operator, sentinel: &Sentinel) -> Result<(), String> {
    let until = Instant::now() + REST_TIME_MAX;
    let left = || until.saturating_duration_since(Instant::now());
    let mut resumed = false;
    loop {
        // Nodes that went down meanwhile.
        for node in fleet.down() {
            fleet.start_or_lose(node).await;
        }
        ready(fleet, operator, left()).await?;
        // Once: each word is an epoch of the map.
        resumed = resumed || timeout(left(), operator.resume()).await.unwrap_or(false);
        let mut unrest = (!resumed).then(|| "moves cannot be resumed".to_owned());
        if let Some(&node) = fleet.up().first() {
            match operator.map(node).await {
                None => unrest = Some(format!("n{node} has no map")),
                Some(map) => {
                    let moves = map["moves"].as_array().map_or(0, Vec::len);
                    if moves > 0 {
                        unrest = Some(format!("{moves} moves are under way: {}", map["moves"]));
                    }
                    let mut groups =
                        map["groups"].as_array().into_iter().flatten().chain([&map["controller"]]);
                    if let Some(group) = groups.find(|group| !GroupMembers::of(group).is_whole()) {
                        unrest = Some(format!("a group has not the voters that it should have: {group}"));
                    }
                }
            }
        }
        let unrest = unrest.or_else(|| sentinel.unrest());
        if let Some(unrest) = &unrest {
            fleet.trace.note(format_args!("unrest: {unrest}"));
        }
        match unrest {
            None if fleet.busy() == 0 && fleet.down().is_empty() => return Ok(()),
            _ if fleet.violations.any() => return Ok(()),
            unrest if Instant::now() >= until => {
                return Err(unrest.unwrap_or_else(|| "nodes are being started".to_owned()));
            }
            _ => sleep(LOOK).await,
        }
    }
}
