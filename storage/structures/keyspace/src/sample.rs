//! Random members of hashes, sets and sorted sets, without reading the whole collection.
//!
//! Names are stored in the order of their hashes, so a run from a random position is a random subset. A sample is drawn from
//! several runs that together are longer than it, which evens out the gaps between hashes and keeps neighbours from always
//! appearing together.

use crate::error::CommandError;
use crate::member_key::{NAMES, load_names};
use crate::view::{CollectionHandle, ITEM_OVERHEAD_BYTES, NamedItems, TxnView};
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
    draws: u64,
}

impl ReplayableRng {
    fn new(view: &mut TxnView<'_>) -> Self {
        let seed = view.random_seed.to_be_bytes();
        view.random_seed = view.random_seed.wrapping_add(1);
        Self { seed, draws: 0 }
    }

    fn next_u64(&mut self) -> u64 {
        self.draws += 1;
        stable_hash(&self.seed, self.draws)
    }

    fn next_below(&mut self, bound: usize) -> usize {
        (self.next_u64() % bound as u64) as usize
    }
}

/// Samples names with their values: up to `count` distinct ones, or for a negative count exactly that many, which may
/// repeat.
pub(crate) fn sample_members(
    view: &mut TxnView<'_>,
    of: &CollectionHandle,
    count: i64,
) -> Result<Vec<(Bytes, Bytes)>, CommandError> {
    let mut dice = ReplayableRng::new(view);
    let wanted = usize::try_from(count.unsigned_abs()).unwrap_or(usize::MAX);
    if count >= 0 {
        return sample_distinct(view, of, wanted.min(of.item_count()), &mut dice);
    }
    view.command_memory.add(wanted * ITEM_OVERHEAD_BYTES)?;
    // Members repeat as often as if all were loaded: each distinct rank that is drawn maps to one sampled member.
    let mut members_by_rank = BTreeMap::new();
    let draw_member = |_| {
        let next = members_by_rank.len();
        *members_by_rank.entry(dice.next_below(of.item_count().max(1))).or_insert(next)
    };
    let draws: Vec<usize> = (0..wanted).map(draw_member).collect();
    let members = sample_distinct(view, of, members_by_rank.len(), &mut dice)?;
    Ok(draws.into_iter().filter_map(|index| members.get(index).cloned()).collect())
}

fn sample_distinct(
    view: &mut TxnView<'_>,
    of: &CollectionHandle,
    count: usize,
    dice: &mut ReplayableRng,
) -> Result<Vec<(Bytes, Bytes)>, CommandError> {
    let mut pool = match count {
        0 => Vec::new(),
        _ if of.item_count() <= WHOLE_MEMBERS_MAX.max(2 * count) => {
            view.first_items(of, NAMES, &[], of.item_count())?
        }
        _ => read_random_runs(view, of, count, dice)?,
    };
    for index in 0..count.min(pool.len()) {
        let other = index + dice.next_below(pool.len() - index);
        pool.swap(index, other);
    }
    pool.truncate(count);
    load_names(view, of, pool)
}

/// Reads at least `count` distinct members from random positions.
fn read_random_runs(
    view: &mut TxnView<'_>,
    of: &CollectionHandle,
    count: usize,
    dice: &mut ReplayableRng,
) -> Result<NamedItems, CommandError> {
    let starts: Vec<[u8; 8]> =
        (0..count.div_ceil(RUN_SHARE_MIN).min(RUNS_MAX)).map(|_| dice.next_u64().to_be_bytes()).collect();
    let length = (count + count / 2) / starts.len() + RUN_EXTRA;
    // All runs are fetched at once.
    let runs: Vec<_> = starts.iter().map(|start| read_wrapping_run(view, of, start, length)).collect();
    let mut pool = BTreeMap::new();
    for run in runs {
        pool.extend(run?);
    }
    if pool.len() < count {
        pool.extend(read_wrapping_run(view, of, &starts[0], count)?);
    }
    Ok(pool.into_iter().collect())
}

/// Reads `length` members from `start` on, wrapping around at the end.
fn read_wrapping_run(
    view: &mut TxnView<'_>,
    of: &CollectionHandle,
    start: &[u8],
    length: usize,
) -> Result<NamedItems, CommandError> {
    let mut found = view.first_items(of, NAMES, start, length)?;
    found.extend(view.first_items(of, NAMES, &[], length - found.len())?);
    Ok(found)
}
