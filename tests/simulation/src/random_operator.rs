//! A random operator, who strings together the manual's procedures and ordinary mistakes while a client writes.
//!
//! ```text
//!   seed ─▶ origin ─▶ ( unnoticed damage, disk snapshots ─▶ step ─▶ the cluster settles ─▶ read all items ) …
//! ```
//!
//! The rule: every acknowledged item is still there, or a command refused, or it named the loss beforehand. No step here names a loss, so
//! all items must stay. The procedures that do are commands of the binary, and `tests/e2e/operations/random_operator.rs` runs them.
//!
//! The operator must never destroy the last copy itself. It discards a disk only while every group has three voters, and only one
//! host has bad sectors.

mod hosts;
mod session;
mod steps;

use crate::plan::{Stream, seed_of};
use crate::report::{Check, Report, Violation};
use crate::run::on_own_thread;
use crate::trace::Trace;
use agreements::Ledger;
use client::Client;
use raftstore::mutation::Mutation;
use session::OperatorSession;
use std::convert::Infallible;
use std::time::Duration;
use tokio::time::sleep;

const STEPS: u64 = 5;

/// The rounds of writes before the first step, and the pause between later ones.
const FIRST_WRITE_ROUNDS: usize = 12;
const WRITE_INTERVAL: Duration = Duration::from_millis(700);

/// Runs a seed. It prints its steps on stderr, and every event on stdout if it `prints`.
///
/// # Errors
/// If the thread or the runtime cannot be created.
pub fn run(seed: u64, mutation: Option<Mutation>, prints: bool) -> std::io::Result<Report> {
    on_own_thread(move || {
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
        Ok(runtime.block_on(simulate(seed, mutation, prints)))
    })
}

async fn simulate(seed: u64, mutation: Option<Mutation>, prints: bool) -> Report {
    raftstore::seed(seed_of(seed, Stream::Product, 0));
    if let Some(mutation) = mutation {
        raftstore::mutation::turn_on(mutation);
    }
    let trace = Trace::new(prints);
    let (mut session, mut ledger) = (OperatorSession::new(seed, &trace), Ledger::default());
    let violation = Box::pin(operate(&mut session, &mut ledger)).await.err();
    let with_steps =
        |it: Violation| Violation::new(it.check, format!("{}\n{}", it.what, session.hosts.journal()));
    let (hash, events) = trace.hash();
    Report {
        seed,
        trace_hash: format!("{hash:016x}"),
        events,
        operations: ledger.position(),
        answered: ledger.item_count(),
        faults: session.tally.counts(),
        simulated_ms: trace.now_ns() / 1_000_000,
        violations: Vec::from_iter(violation.map(with_steps)),
        ..Report::default()
    }
}

async fn operate(session: &mut OperatorSession, ledger: &mut Ledger) -> Result<(), Violation> {
    session.found_cluster().await?;
    let mut client = session.connect().await?;
    for _ in 0..FIRST_WRITE_ROUNDS {
        ledger.write_keys(&client).await;
    }
    for _ in 0..STEPS {
        tokio::select! {
            biased;
            result = Box::pin(steps::take_random_step(session)) => result?,
            never = write_forever(ledger, &client) => match never {},
        }
        // The old client's seeds may all have been removed.
        client = session.connect().await?;
        let compared = Ledger::read_keys(&client).await.and_then(|contents| ledger.compare(&contents));
        compared.map_err(|what| Violation::new(Check::Durability, what))?;
    }
    match ledger.item_count() > 2 * FIRST_WRITE_ROUNDS as u64 {
        true => Ok(()),
        false => Err(Violation::new(Check::Coverage, "too few writes were acknowledged")),
    }
}

async fn write_forever(ledger: &mut Ledger, client: &Client) -> Infallible {
    loop {
        ledger.write_keys(client).await;
        sleep(WRITE_INTERVAL).await;
    }
}
