//! Executes units in memory, repeating until all the data that they need has been read.

use super::Schedule;
use crate::deadline::commit_wait;
use crate::known::{At, Known, Need, Reading};
use crate::place::place;
use crate::reply::{REPLY_BYTES_MAX, Reply};
use crate::reservation::RESERVED_HEADS_MAX;
use crate::script_host::ScriptHost;
use crate::size::{KEYS_MAX, TAG_BYTES_MAX, is_head};
use crate::store::Store;
use crate::unit::{Commands, Told, Unit, carry_out};
use crate::view::{View, Viewed, Workload};
use client::{ClusterTime, Error};
use service_host::Host;
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::Instant;

/// How often a batch is computed again because its time is out of date. A TTL can be shorter than any computation.
const RECOMPUTES_MAX: u32 = 3;

/// A unit leaves its batch if it needs more records at once, makes more changes, or still lacks data after this many rounds.
const BATCHED_READS_MAX: usize = 4_096;
const BATCHED_CHANGES_MAX: usize = 2_048;
const BATCHED_ROUNDS_MAX: usize = 64;

/// Evaluates the units of one lane.
pub(super) struct Evaluator {
    host: Host,
    store: Store,
    scripts: Arc<ScriptHost>,
    schedule: Schedule,
}

/// The replies and changes of evaluated units, before their commit.
pub(super) struct UncommittedBatch {
    pub(super) told: Vec<Told>,
    pub(super) viewed: Viewed,
    /// For each unit, where its changes end in `viewed.undo`.
    unit_ends: Vec<usize>,
    pub(super) known: Known,
    pub(super) time: ClusterTime,
    /// When `time` was read, and the host's count of pauses before that.
    time_read_at: Instant,
    pause_count: u64,
}

/// What one evaluation of units depends on, beside the data.
#[derive(Clone)]
struct EvaluationContext {
    time: ClusterTime,
    renews: BTreeSet<At>,
    luck: u32,
    schedule: Schedule,
    /// How many evaluations came before in this attempt.
    round: usize,
}

/// The result of one evaluation.
struct EvaluationResult {
    told: Vec<Told>,
    viewed: Viewed,
    unit_ends: Vec<usize>,
}

/// The unit at this index would hold up the others of its batch.
struct SlowUnit(usize);

impl Evaluator {
    pub(super) fn new(host: Host, store: Store, schedule: Schedule) -> Self {
        Self { scripts: ScriptHost::of(&host), host, store, schedule }
    }

    /// Executes units in memory, fetching all that they need; or identifies a unit that must leave the batch.
    pub(super) async fn try_out(
        &self,
        units: &mut [Unit],
        mut known: Known,
        renews: &BTreeSet<At>,
    ) -> Result<Result<UncommittedBatch, (usize, Known)>, Error> {
        let (luck, schedule, mut round) = (rand::random(), self.schedule, 0);
        // The scripts of an isolated unit have their whole time in each attempt.
        let mut isolated =
            units.first().filter(|_| schedule == Schedule::Isolated).map(|unit| unit.commands.clone());
        if let Some(unit) = &isolated {
            self.store.read(declared_keys(unit, &known), &mut known).await?;
        }
        loop {
            let pause_count = self.host.pause_count();
            let (time, time_read_at) = (self.host.time().await?, Instant::now());
            self.scripts.prepare(&self.host, &mut known.script_inputs, time, pause_count);
            let context = EvaluationContext { time, renews: renews.clone(), luck, schedule, round };
            let evaluated = match &mut isolated {
                Some(unit) => self.evaluate_off_runtime(unit, &mut known, context).await?,
                None => evaluate(
                    units.iter_mut().map(|unit| &mut unit.commands),
                    View::new(&known, time),
                    context,
                ),
            };
            let EvaluationResult { told, mut viewed, unit_ends } = match evaluated {
                Ok(evaluated) => evaluated,
                Err(SlowUnit(index)) => return Ok(Err((index, known))),
            };
            let needs = std::mem::take(&mut viewed.needs);
            let queries = std::mem::take(&mut viewed.script.queries);
            // Too many keys are rejected without reading them.
            if (needs.is_empty() && queries.is_empty()) || viewed.heads.len() > KEYS_MAX {
                return Ok(Ok(UncommittedBatch {
                    told,
                    viewed,
                    unit_ends,
                    known,
                    time,
                    time_read_at,
                    pause_count,
                }));
            }
            self.store.read(needs, &mut known).await?;
            self.scripts.resolve((&self.host, &self.store), queries, &mut known.script_inputs).await?;
            round += 1;
        }
    }

    /// [`evaluate`] for one unit, on a blocking thread. Meanwhile this serves the reads of the unit's scripts.
    async fn evaluate_off_runtime(
        &self,
        unit: &mut Commands,
        known: &mut Known,
        context: EvaluationContext,
    ) -> Result<Result<EvaluationResult, SlowUnit>, Error> {
        let (requests, mut requested) = mpsc::channel::<(BTreeSet<Need>, oneshot::Sender<Vec<Reading>>)>(1);
        let (mut moved_unit, mut moved_known) = (unit.clone(), std::mem::take(known));
        let evaluating = spawn_blocking(move || {
            let read = move |needs| {
                let (reply, readings) = oneshot::channel();
                requests.blocking_send((needs, reply)).ok()?;
                readings.blocking_recv().ok()
            };
            let view = View::blocking(&mut moved_known, &read, context.time);
            let evaluation = evaluate([&mut moved_unit].into_iter(), view, context);
            (evaluation, moved_unit, moved_known)
        });
        while let Some((needs, reply)) = requested.recv().await {
            // The thread waits for this unless it has panicked, which its handle reports.
            drop(reply.send(self.store.fetch(needs).await?));
        }
        let evaluation;
        (evaluation, *unit, *known) =
            evaluating.await.map_err(|error| Error::Unavailable { attempts: 1, last: error.to_string() })?;
        Ok(evaluation)
    }
}

/// The heads of the `KEYS` of a unit's scripts that were not read yet.
fn declared_keys(unit: &Commands, known: &Known) -> BTreeSet<Need> {
    let scripts = unit.asked.iter().filter(|asked| asked.entry.name.starts_with("eval"));
    let heads = scripts.flat_map(|asked| {
        asked.entry.keys_of(asked.arguments()).into_iter().map(|key| (asked.db, place(key)))
    });
    heads.filter(|at| known.get(at).is_none()).take(KEYS_MAX).map(Need::Key).collect()
}

/// Executes units once in `view`.
fn evaluate<'a>(
    units: impl Iterator<Item = &'a mut Commands>,
    mut view: View<'_>,
    context: EvaluationContext,
) -> Result<EvaluationResult, SlowUnit> {
    (view.renews, view.luck) = (context.renews, context.luck);
    let (mut replies, mut unit_ends) = (Vec::new(), Vec::new());
    for (index, unit) in units.enumerate() {
        let before = view.workload();
        view.script_time_left = unit.script_time_left;
        replies.push(told(&mut view, unit));
        unit.script_time_left = view.script_time_left;
        let after = view.workload();
        unit_ends.push(after.changes);
        let is_slow = unit.script_time_left.is_zero() || is_large(before, after, context.round);
        if context.schedule == Schedule::Batched && is_slow {
            return Err(SlowUnit(index));
        }
    }
    Ok(EvaluationResult { told: replies, viewed: view.end(), unit_ends })
}

/// Whether a unit that has raised the workload from `before` to `after` is too large for a batch.
fn is_large(before: Workload, after: Workload, round: usize) -> bool {
    let reads_max = if round < BATCHED_ROUNDS_MAX { BATCHED_READS_MAX } else { 0 };
    after.reads.saturating_sub(before.reads) > reads_max
        || after.changes - before.changes > BATCHED_CHANGES_MAX
        || after.written_bytes - before.written_bytes > TAG_BYTES_MAX
}

/// Executes a unit's commands; `None` if a watched key has changed.
fn told(view: &mut View<'_>, unit: &Commands) -> Told {
    let mut is_same = true;
    for (at, expect) in &unit.watched {
        // Do not short-circuit, so that all missing keys are fetched at once.
        is_same &= view.is_still(at, *expect);
    }
    if !is_same {
        return None;
    }
    let mut reply_bytes = 0;
    let reply = |asked| {
        let reply = carry_out(view, asked).unwrap_or(Reply::Nothing);
        reply_bytes += reply.size();
        if reply_bytes > REPLY_BYTES_MAX { Reply::TOO_LARGE } else { reply }
    };
    Some(unit.asked.iter().map(reply).collect())
}

impl UncommittedBatch {
    /// The earliest deadline that is written and had not passed when it was computed.
    fn first_deadline(&self) -> Option<u64> {
        self.viewed
            .changes
            .values()
            .map(|change| change.until)
            .filter(|until| !self.time.has_passed(*until))
            .min()
    }

    /// Whether the batch is too old to commit `now`, given the number of `recomputes`.
    pub(super) fn must_be_recomputed(
        &self,
        now: ClusterTime,
        pause_count: u64,
        recomputes: u32,
    ) -> Result<bool, Error> {
        let was_paused = pause_count != self.pause_count;
        let has_expired = self.first_deadline().is_some_and(|until| now.has_passed(until));
        if recomputes < RECOMPUTES_MAX {
            return Ok(was_paused || has_expired);
        }
        if was_paused && has_expired {
            let last = "this node is repeatedly paused for longer than the TTL".to_owned();
            return Err(Error::Unavailable { attempts: recomputes, last });
        }
        Ok(false)
    }

    pub(super) fn commit_wait_end(&self) -> Option<Instant> {
        let wait = commit_wait(self.time);
        (!wait.is_zero() && self.first_deadline().is_some()).then(|| self.time_read_at + wait)
    }

    /// The changed heads for whose reservations the commit yields.
    pub(super) fn guarded_heads(&self) -> Vec<At> {
        let heads: Vec<&At> = self.viewed.changes.keys().filter(|at| is_head(at)).collect();
        if heads.len() <= RESERVED_HEADS_MAX { heads.into_iter().cloned().collect() } else { Vec::new() }
    }

    /// The indexes of the units that change one of `heads`, in their order, each with that head.
    pub(super) fn units_changing(&self, heads: &BTreeSet<At>) -> Vec<(usize, At)> {
        let starts = [0].iter().chain(&self.unit_ends);
        let changes = starts.zip(&self.unit_ends).map(|(start, end)| &self.viewed.undo[*start..*end]);
        let changed_head = |changes: &[(At, _)]| changes.iter().find_map(|(at, _)| heads.get(at).cloned());
        changes.enumerate().filter_map(|(index, changes)| Some((index, changed_head(changes)?))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::head::{Head, Kind, Many, What};
    use crate::table::find;
    use crate::unit::Asked;
    use bytes::Bytes;
    use client::{Revision, Value, Version};
    use std::time::Duration;

    const NOW: u64 = 1_000_000;

    fn unit(words: &[&'static str], script_time_left: Duration) -> Commands {
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect();
        let asked = Asked { db: 0, entry: find(&words[0]).unwrap(), words };
        Commands { asked: vec![asked], watched: Vec::new(), script_time_left }
    }

    fn evaluated(
        units: &mut [Commands],
        known: &Known,
        schedule: Schedule,
    ) -> Result<EvaluationResult, SlowUnit> {
        let time = ClusterTime::exactly(NOW);
        let context = EvaluationContext { time, renews: BTreeSet::new(), luck: 0, schedule, round: 0 };
        evaluate(units.iter_mut(), View::new(known, time), context)
    }

    fn tried(units: &mut [Commands]) -> UncommittedBatch {
        let known = Known::default();
        let Ok(EvaluationResult { told, viewed, unit_ends }) = evaluated(units, &known, Schedule::Batched)
        else {
            panic!("no unit is slow")
        };
        let time = ClusterTime::exactly(NOW);
        UncommittedBatch {
            told,
            viewed,
            unit_ends,
            known,
            time,
            time_read_at: Instant::now(),
            pause_count: 0,
        }
    }

    /// Only the units that change a reserved key wait for it.
    #[test]
    fn reservations_hold_up_their_writers_only() {
        let tried = tried(&mut ["a", "b", "c", "b"].map(|key| unit(&["set", key, "v"], Duration::MAX)));
        let head = (0, place(b"b"));
        assert_eq!(tried.units_changing(&[head.clone()].into()), [(1, head.clone()), (3, head)]);
    }

    /// A pop of many items leaves its batch before it reads them; the same command on a short list stays.
    #[test]
    fn large_pops_leave_the_batch() {
        for (count, is_slow) in [(100, false), (100_000, true)] {
            let list = Many { kind: Kind::List, id: 1, count, more: vec![1 << 63] };
            let bytes = Head { until: 0, what: What::Many(list) }.write();
            let mut known = Known::default();
            known.learn((0, place(b"l")), Some(Value { bytes, version: Version(1), revision: Revision(1) }));
            let mut units =
                [&["set", "a", "b"], &["rpop", "l", "10000"]].map(|words| unit(words, Duration::MAX));
            assert_eq!(matches!(evaluated(&mut units, &known, Schedule::Batched), Err(SlowUnit(1))), is_slow);
        }
    }

    /// A batch is computed again after a pause or once its deadline has passed, and never commits after both.
    #[test]
    fn outdated_batches_are_recomputed() {
        let tried = tried(&mut [unit(&["set", "k", "v", "px", "100"], Duration::MAX)]);
        for (elapsed_ms, pause_count, recomputes, expected) in [
            (99, 0, 0, Some(false)),
            (100, 0, 0, Some(true)),
            (0, 1, 0, Some(true)),
            (100, 0, RECOMPUTES_MAX, Some(false)),
            (100, 1, RECOMPUTES_MAX, None),
        ] {
            let now = ClusterTime::exactly(NOW + elapsed_ms);
            assert_eq!(
                tried.must_be_recomputed(now, pause_count, recomputes).ok(),
                expected,
                "{elapsed_ms} ms"
            );
        }
    }

    /// A slow script is handed back from a batch. By itself it fails, and its writes are undone.
    #[test]
    fn slow_scripts_leave_the_batch() {
        let script = ["eval", "redis.call('set', 'k', 'v') while true do end", "0"];
        let slow = || unit(&script, Duration::from_millis(5));
        let (known, mut units) = (Known::default(), [unit(&["set", "a", "b"], Duration::MAX), slow()]);
        assert!(matches!(evaluated(&mut units, &known, Schedule::Batched), Err(SlowUnit(1))));
        let Ok(EvaluationResult { told, viewed, .. }) = evaluated(&mut [slow()], &known, Schedule::Isolated)
        else {
            panic!("an isolated unit is not handed back")
        };
        assert_eq!(told, [Some(vec![Reply::Error("ERR this script takes too long".into())])]);
        assert!(viewed.changes.is_empty());
    }
}
