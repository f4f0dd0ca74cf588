//! Turns a node's waiting commands into transactions, one after the other.
//!
//! No command takes effect twice. Each transaction also counts up a key of the lane's own, from the number that it was at: once that key
//! has gone on in another way, a transaction that was not answered cannot take effect any more.
//!
//! A transaction is conditional on the heads that it has read, but the store cannot check the time that it has used. So the lane
//! computes a batch again if the process was paused, or a deadline in the batch has passed, before the commit. A batch that starts
//! a duration first takes a fresh reading of the clock, which also finds a pause that the machine's clocks have not shown.

use crate::deadline::commit_wait;
use crate::known::{At, Known};
use crate::marker::{UNCLAIMED, marker};
use crate::reply::{REPLY_BYTES_MAX, Reply};
use crate::store::{Store, failed};
use crate::unit::{Commands, Told, Unit, carry_out};
use crate::view::{Change, View, Viewed};
use bytes::Bytes;
use client::{ClusterTime, Error, Expect, Value, Version};
use service_host::Host;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;
use tokio::task::{spawn_blocking, yield_now};
use tokio::time::{Instant, sleep};

/// The store's own bounds for a transaction: 1,024 changes and 1.5 MiB, of which some are the lane's.
const CHANGES_MAX: usize = 1_000;
const BYTES_MAX: usize = 1_400_000;

/// The pause after a node was overtaken by another, times the number of times.
const PAUSE: Duration = Duration::from_micros(300);

/// A lane that has rested for so long begins anew with another key of its own, which goes after a longer time.
const REST: Duration = Duration::from_secs(600);
const STAMP_TIME: Duration = Duration::from_secs(3_600);

/// How long is asked what became of a transaction that was not answered.
const PATIENCE: Duration = Duration::from_secs(30);

/// How often a batch is computed again because its time is out of date. A TTL can be shorter than any computation.
const RECOMPUTES_MAX: u32 = 3;

/// How units are evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Schedule {
    /// Together, on the runtime's thread. A unit whose scripts run out of time is handed back.
    Batched,
    /// One unit on a blocking thread, so that the node keeps running. Scripts that run out of time fail.
    Isolated,
}

/// What the commands of a node change, one transaction after the other.
pub(crate) struct Lane {
    host: Host,
    store: Store,
    /// The key that counts them, and its version.
    stamp: String,
    version: u64,
    last: Instant,
}

/// What became of a transaction.
enum Committed {
    Yes,
    /// Something was not as it was read.
    No,
    /// It was not sent, because the time that it used is out of date.
    Outdated,
}

/// What units came to, as far as it does not hold yet.
struct Tried {
    told: Vec<Told>,
    viewed: Viewed,
    known: Known,
    time: ClusterTime,
    /// When `time` was read, and the host's count of pauses before that.
    time_read_at: Instant,
    pause_count: u64,
}

/// The unit at this index has used up the time that scripts have in a batch.
struct SlowUnit(usize);

/// What one evaluation of units depends on, beside the data.
#[derive(Clone, Copy)]
struct EvaluationContext {
    time: ClusterTime,
    renews: bool,
    luck: u32,
    schedule: Schedule,
}

impl Lane {
    pub(crate) fn new(host: Host, store: Store) -> Self {
        let stamp = format!("lane/{:016x}", rand::random::<u64>());
        Self { host, store, stamp, version: 0, last: Instant::now() }
    }

    /// Carries all units out, together as far as one transaction holds what they change. Returns those with slow scripts.
    pub(crate) async fn carry_out(&mut self, units: &mut VecDeque<Unit>, schedule: Schedule) -> Vec<Unit> {
        let (mut count, mut renews, mut vain, mut recomputes) = (units.len(), false, 0, 0);
        let mut slow_units = Vec::new();
        loop {
            units.retain(|unit| !unit.is_abandoned());
            if units.is_empty() {
                return slow_units;
            }
            count = count.clamp(1, units.len());
            let committed = match self.try_out(&mut units.make_contiguous()[..count], renews, schedule).await
            {
                Ok(Err(SlowUnit(index))) => {
                    slow_units.extend(units.remove(index));
                    renews = false;
                    yield_now().await;
                    continue;
                }
                Ok(Ok(tried)) if tried.fits() => {
                    self.commit(&tried, recomputes).await.map(|committed| (committed, tried))
                }
                Ok(Ok(_)) if count > 1 => {
                    count /= 2;
                    continue;
                }
                Ok(Ok(_)) if !renews => {
                    renews = true;
                    continue;
                }
                Ok(Ok(_)) => Err(Error::Rejected {
                    code: client::Code::BadRequest,
                    message: format!(
                        "this changes more than {CHANGES_MAX} keys, or {BYTES_MAX} bytes, at once"
                    ),
                }),
                Err(error) => Err(error),
            };
            match committed {
                Ok((Committed::Yes, tried)) => {
                    let not_before = tried.commit_wait_end();
                    units
                        .drain(..count)
                        .zip(tried.told)
                        .for_each(|(unit, told)| unit.reply(told, not_before));
                }
                Ok((Committed::No, _)) => {
                    vain += 1;
                    sleep(PAUSE * rand::random_range(0..=vain)).await;
                    continue;
                }
                Ok((Committed::Outdated, _)) => {
                    recomputes += 1;
                    continue;
                }
                // One of them may be the reason, and the others are not to suffer.
                Err(Error::Rejected { .. }) if count > 1 => {
                    count /= 2;
                    continue;
                }
                Err(error) => units.drain(..count).for_each(|unit| unit.fail(failed(&error))),
            }
            (renews, vain, recomputes) = (false, 0, 0);
        }
    }

    /// Carries units out in memory, after all that they need was read.
    async fn try_out(
        &self,
        units: &mut [Unit],
        renews: bool,
        schedule: Schedule,
    ) -> Result<Result<Tried, SlowUnit>, Error> {
        let (mut known, luck) = (Known::default(), rand::random());
        loop {
            let pause_count = self.host.pause_count();
            let (time, time_read_at) = (self.host.time().await?, Instant::now());
            let context = EvaluationContext { time, renews, luck, schedule };
            let evaluated = match (schedule, &mut *units) {
                (Schedule::Isolated, [unit]) => {
                    evaluate_off_runtime(&mut unit.commands, &mut known, context).await?
                }
                (_, units) => evaluate(units.iter_mut().map(|unit| &mut unit.commands), &known, context),
            };
            let (told, mut viewed) = match evaluated {
                Ok(evaluated) => evaluated,
                Err(slow) => return Ok(Err(slow)),
            };
            let needs = std::mem::take(&mut viewed.needs);
            if needs.is_empty() {
                return Ok(Ok(Tried { told, viewed, known, time, time_read_at, pause_count }));
            }
            self.store.read(needs, &mut known).await?;
        }
    }

    async fn commit(&mut self, tried: &Tried, recomputes: u32) -> Result<Committed, Error> {
        let Tried { viewed: Viewed { changes, begun, heads, .. }, known, time, .. } = tried;
        if changes.is_empty() {
            let is_so = known.readings <= 1 || self.store.is_unchanged(heads, known).await?;
            return Ok(if is_so { Committed::Yes } else { Committed::No });
        }
        let is_begun = |at: &At| is_within(begun, at);
        let goes_ahead = !tried.fits_as_a_whole();
        let mut markers = BTreeMap::new();
        if goes_ahead {
            let ahead: Vec<(&At, &Change)> = changes.iter().filter(|(at, _)| is_begun(at)).collect();
            markers = self.write_ahead(&ahead, begun, *time).await?;
        }
        let now = match tried.viewed.starts_duration {
            true => self.host.fresh_time().await?,
            false => self.host.time().await?,
        };
        if tried.must_be_recomputed(now, self.host.pause_count(), recomputes)? {
            return Ok(Committed::Outdated);
        }
        if self.last.elapsed() > REST {
            *self = Self::new(self.host.clone(), self.store.clone());
        }
        let mut db = 0;
        let mut transaction = self.store.database(0).transaction();
        let expected =
            if self.version == 0 { Expect::Absent } else { Expect::Version(Version(self.version)) };
        transaction = transaction.when(&self.stamp, expected).put_for(&self.stamp, DONE, STAMP_TIME);
        for (of, marker) in &markers {
            transaction = self.store.turn(transaction, &mut db, *of).when(marker, UNCLAIMED);
        }
        for at in heads {
            transaction = self.store.turn(transaction, &mut db, at.0);
            transaction = transaction.when(&at.1, Value::unchanged(known.get(at).flatten()));
        }
        for (at, change) in changes.iter().filter(|(at, _)| !(goes_ahead && is_begun(at))) {
            transaction = self.store.put(transaction, &mut db, (at, change), now);
        }
        let held = match transaction.commit().await {
            Ok(done) => done.held,
            Err(Error::Indeterminate { .. }) => self.has_happened().await?,
            Err(error) => return Err(error),
        };
        if held {
            (self.version, self.last) = (self.version + 1, Instant::now());
        }
        Ok(if held { Committed::Yes } else { Committed::No })
    }

    /// Writes what is in collections that nobody can see yet. Returns the first marker of each database, on which the commit must
    /// depend: the sweep claims markers in the order of their keys, and before it removes any item.
    async fn write_ahead(
        &self,
        ahead: &[(&At, &Change)],
        begun: &BTreeSet<At>,
        time: ClusterTime,
    ) -> Result<BTreeMap<u16, Vec<u8>>, Error> {
        const HOUR_MS: u64 = 3_600_000;
        let (mut db, mut first_markers) = (0, BTreeMap::<u16, Vec<u8>>::new());
        let mut marking = self.store.database(0).transaction();
        for (of, base) in begun {
            let (place, id) = base.split_at(base.len() - 9);
            let id = id.last_chunk::<8>().map_or(0, |id| u64::from_be_bytes(*id));
            // Should it never be seen.
            let (key, value) = marker(place, id, time.latest_ms() + HOUR_MS);
            if first_markers.get(of).is_none_or(|first| key < *first) {
                first_markers.insert(*of, key.clone());
            }
            marking = self.store.put(
                marking,
                &mut db,
                (&(*of, key), &Change { value: Some(value), until: 0 }),
                time,
            );
        }
        marking.commit().await?;
        let mut rest = ahead;
        while !rest.is_empty() {
            let (mut count, mut bytes) = (0, 0);
            for change in rest.iter().take(CHANGES_MAX) {
                bytes += bytes_of(*change);
                if bytes > BYTES_MAX && count > 0 {
                    break;
                }
                count += 1;
            }
            let (part, others) = rest.split_at(count);
            let mut db = 0;
            let writing = part.iter().fold(self.store.database(0).transaction(), |writing, change| {
                self.store.put(writing, &mut db, *change, time)
            });
            writing.commit().await?;
            rest = others;
        }
        Ok(first_markers)
    }

    /// Whether the transaction has taken effect that was not answered; where it has not, it cannot any more.
    async fn has_happened(&mut self) -> Result<bool, Error> {
        let until = Instant::now() + PATIENCE;
        loop {
            let error = match self.look_or_void().await {
                Ok(Some(has_happened)) => {
                    self.version += u64::from(!has_happened);
                    return Ok(has_happened);
                }
                Ok(None) => continue,
                Err(error) => error,
            };
            let may_pass = error.retryable() || matches!(error, Error::Indeterminate { .. });
            if !may_pass || Instant::now() > until {
                *self = Self::new(self.host.clone(), self.store.clone());
                return Err(Error::Indeterminate { attempts: 1, last: error.to_string() });
            }
            sleep(100 * PAUSE).await;
        }
    }

    /// What the lane's key says of the last transaction. Where it says nothing, it goes on in another way.
    async fn look_or_void(&self) -> Result<Option<bool>, Error> {
        let keys = self.store.database(0);
        let found = keys.get(&self.stamp).await?;
        if let Some(found) = found.filter(|found| found.version.0 == self.version + 1) {
            return Ok(Some(found.bytes == DONE));
        }
        match keys.compare_and_set(&self.stamp, Version(self.version), VOID).await {
            Ok(_) => Ok(Some(false)),
            // One of the two was faster: the key says which.
            Err(Error::VersionMismatch { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }
}

/// What the lane's key holds after a transaction, and after it was kept from taking effect.
const DONE: &str = "done";
const VOID: &str = "void";

type Evaluation = Result<(Vec<Told>, Viewed), SlowUnit>;

/// Executes units once against what is known.
fn evaluate<'a>(
    units: impl Iterator<Item = &'a mut Commands>,
    known: &Known,
    context: EvaluationContext,
) -> Evaluation {
    let mut view = View::new(known, context.time);
    (view.renews, view.luck) = (context.renews, context.luck);
    let mut replies = Vec::new();
    for (index, unit) in units.enumerate() {
        view.script_time_left = unit.script_time_left;
        replies.push(told(&mut view, unit));
        unit.script_time_left = view.script_time_left;
        if context.schedule == Schedule::Batched && unit.script_time_left.is_zero() {
            return Err(SlowUnit(index));
        }
    }
    Ok((replies, view.end()))
}

/// [`evaluate`] for one unit, on a blocking thread.
async fn evaluate_off_runtime(
    unit: &mut Commands,
    known: &mut Known,
    context: EvaluationContext,
) -> Result<Evaluation, Error> {
    let (mut moved_unit, moved_known) = (unit.clone(), std::mem::take(known));
    let evaluating = spawn_blocking(move || {
        let evaluation = evaluate([&mut moved_unit].into_iter(), &moved_known, context);
        (evaluation, moved_unit, moved_known)
    });
    let evaluation;
    (evaluation, *unit, *known) =
        evaluating.await.map_err(|error| Error::Unavailable { attempts: 1, last: error.to_string() })?;
    Ok(evaluation)
}

/// Answers a unit's commands; `None` where something that it watches has changed.
fn told(view: &mut View<'_>, unit: &Commands) -> Told {
    let mut is_same = true;
    for (at, expect) in &unit.watched {
        // All that has to be read is asked for at once.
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

fn bytes_of((at, change): (&At, &Change)) -> usize {
    at.1.len() + change.value.as_ref().map_or(0, Bytes::len) + 16
}

/// Whether a key is in one of the collections that have just begun.
fn is_within(begun: &BTreeSet<At>, at: &At) -> bool {
    begun.range(..=at).next_back().is_some_and(|(db, base)| *db == at.0 && at.1.starts_with(base))
}

impl Tried {
    /// The earliest deadline that is written and had not passed when it was computed.
    fn first_deadline(&self) -> Option<u64> {
        self.viewed
            .changes
            .values()
            .map(|change| change.until)
            .filter(|until| !self.time.has_passed(*until))
            .min()
    }

    /// Whether this is too old to be committed `now`, after so many `recomputes`.
    fn must_be_recomputed(&self, now: ClusterTime, pause_count: u64, recomputes: u32) -> Result<bool, Error> {
        let was_paused = pause_count != self.pause_count;
        let has_expired = self.first_deadline().is_some_and(|until| now.has_passed(until));
        if recomputes < RECOMPUTES_MAX {
            return Ok(was_paused || has_expired);
        }
        if was_paused && has_expired {
            let last = "this node is paused again and again for longer than the TTL".to_owned();
            return Err(Error::Unavailable { attempts: recomputes, last });
        }
        Ok(false)
    }

    fn commit_wait_end(&self) -> Option<Instant> {
        let wait = commit_wait(self.time);
        (!wait.is_zero() && self.first_deadline().is_some()).then(|| self.time_read_at + wait)
    }

    fn sizes(&self, is_counted: impl Fn(&At) -> bool) -> bool {
        let counted = || self.viewed.changes.iter().filter(|(at, _)| is_counted(at));
        counted().count() <= CHANGES_MAX
            && self.viewed.heads.len() <= CHANGES_MAX
            && counted().map(bytes_of).sum::<usize>() <= BYTES_MAX
    }

    /// Whether one transaction holds it, but for what can be written ahead.
    fn fits(&self) -> bool {
        self.sizes(|at| !is_within(&self.viewed.begun, at))
    }

    fn fits_as_a_whole(&self) -> bool {
        self.sizes(|_| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::table::find;
    use crate::unit::Asked;

    const NOW: u64 = 1_000_000;

    fn unit(words: &[&'static str], script_time_left: Duration) -> Commands {
        let words: Vec<Bytes> = words.iter().map(|word| Bytes::from_static(word.as_bytes())).collect();
        let asked = Asked { db: 0, entry: find(&words[0]).unwrap(), words };
        Commands { asked: vec![asked], watched: Vec::new(), script_time_left }
    }

    fn context(schedule: Schedule) -> EvaluationContext {
        EvaluationContext { time: ClusterTime::exactly(NOW), renews: false, luck: 0, schedule }
    }

    /// A batch is computed again after a pause or once its deadline has passed, and never commits after both.
    #[test]
    fn outdated_batches_are_recomputed() {
        let (known, context) = (Known::default(), context(Schedule::Batched));
        let mut units = [unit(&["set", "k", "v", "px", "100"], Duration::MAX)];
        let Ok((told, viewed)) = evaluate(units.iter_mut(), &known, context) else {
            panic!("no script runs")
        };
        let tried =
            Tried { told, viewed, known, time: context.time, time_read_at: Instant::now(), pause_count: 0 };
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
        assert!(matches!(evaluate(units.iter_mut(), &known, context(Schedule::Batched)), Err(SlowUnit(1))));
        let Ok((told, viewed)) = evaluate([slow()].iter_mut(), &known, context(Schedule::Isolated)) else {
            panic!("an isolated unit is not handed back")
        };
        assert_eq!(told, [Some(vec![Reply::Error("ERR this script takes too long".into())])]);
        assert!(viewed.changes.is_empty());
    }
}
