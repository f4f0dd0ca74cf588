//! Random members of hashes, sets and sorted sets, without reading the whole collection.
//!
//! Names are stored in the order of their hashes, so a run from a random position is a random subset. A sample is drawn from
//! several runs that together are longer than it, which evens out the gaps between hashes and keeps neighbours from always
//! appearing together.

use crate::names::{NAMES, name_at};
use crate::stop::Stop;
use crate::view::{Collection, Row, View};
use bytes::Bytes;
use service_recipes::stable_hash;
use std::collections::BTreeMap;

/// A collection of up to this many members is read whole.
const WHOLE_MEMBERS_MAX: usize = 128;

/// The most runs per sample, the number of sampled members per run, and the extra members that each run reads.
const RUNS_MAX: usize = 16;
const RUN_SHARE_MIN: usize = 8;
const RUN_EXTRA: usize = 16;

/// Random numbers that repeat each time a command restarts, so that it requests the same keys.
struct ReplayableRng {
    seed: [u8; 4],
    throws: u64,
}

impl ReplayableRng {
    fn new(view: &mut View<'_>) -> Self {
        let seed = view.luck.to_be_bytes();
        view.luck = view.luck.wrapping_add(1);
        Self { seed, throws: 0 }
    }

    fn throw(&mut self) -> u64 {
        self.throws += 1;
        stable_hash(&self.seed, self.throws)
    }

    fn below(&mut self, bound: usize) -> usize {
        (self.throw() % bound as u64) as usize
    }
}

/// Samples names with their values: up to `count` distinct ones, or for a negative count exactly that many, which may
/// repeat.
pub(crate) fn sample(view: &mut View<'_>, of: &Collection, count: i64) -> Result<Vec<(Bytes, Bytes)>, Stop> {
    let mut dice = ReplayableRng::new(view);
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count >= 0 {
        return distinct(view, of, wanted.min(of.count()), &mut dice);
    }
    // Members repeat as often as if all were loaded: each distinct rank that is drawn maps to one sampled member.
    let mut members_by_rank = BTreeMap::new();
    let draw_member = |_| {
        let next = members_by_rank.len();
        *members_by_rank.entry(dice.below(of.count().max(1))).or_insert(next)
    };
    let draws: Vec<usize> = (0..wanted).map(draw_member).collect();
    let members = distinct(view, of, members_by_rank.len(), &mut dice)?;
    Ok(draws.into_iter().filter_map(|index| members.get(index).cloned()).collect())
}

fn distinct(
    view: &mut View<'_>,
    of: &Collection,
    count: usize,
    dice: &mut ReplayableRng,
) -> Result<Vec<(Bytes, Bytes)>, Stop> {
    let mut pool = match count {
        0 => Vec::new(),
        _ if of.count() <= WHOLE_MEMBERS_MAX.max(2 * count) => view.first(of, NAMES, &[], of.count())?,
        _ => runs(view, of, count, dice)?,
    };
    for index in 0..count.min(pool.len()) {
        let other = index + dice.below(pool.len() - index);
        pool.swap(index, other);
    }
    Ok(pool.into_iter().take(count).map(|(place, value)| (name_at(&place), value)).collect())
}

/// Reads at least `count` distinct members from random positions.
fn runs(view: &mut View<'_>, of: &Collection, count: usize, dice: &mut ReplayableRng) -> Result<Row, Stop> {
    let starts: Vec<[u8; 8]> =
        (0..count.div_ceil(RUN_SHARE_MIN).min(RUNS_MAX)).map(|_| dice.throw().to_be_bytes()).collect();
    let length = (count + count / 2) / starts.len() + RUN_EXTRA;
    // All runs are fetched at once.
    let runs: Vec<_> = starts.iter().map(|start| run(view, of, start, length)).collect();
    let mut pool = BTreeMap::new();
    for run in runs {
        pool.extend(run?);
    }
    if pool.len() < count {
        pool.extend(run(view, of, &starts[0], count)?);
    }
    Ok(pool.into_iter().collect())
}

/// Reads `length` members from `start` on, wrapping around at the end.
fn run(view: &mut View<'_>, of: &Collection, start: &[u8], length: usize) -> Result<Row, Stop> {
    let mut found = view.first(of, NAMES, start, length)?;
    found.extend(view.first(of, NAMES, &[], length - found.len())?);
    Ok(found)
}
