//! Spreads the series of a large range vector over several cores.

use std::sync::Mutex;
use std::thread;

/// The most threads of one query.
const THREADS_MAX: usize = 4;

/// A further thread pays for its start only with this many points.
const POINTS_PER_THREAD_MIN: usize = 250_000;

/// Maps `items`, which hold `points` together, and keeps their order. The first error ends its thread.
pub(crate) fn map_in_parallel<T: Send, U: Send, E: Send>(
    items: Vec<T>,
    points: usize,
    map: impl Fn(T) -> Result<U, E> + Sync,
) -> Result<Vec<U>, E> {
    let threads = (points / POINTS_PER_THREAD_MIN).min(THREADS_MAX);
    if threads < 2 {
        return items.into_iter().map(map).collect();
    }
    let threads = threads.min(thread::available_parallelism().map_or(1, usize::from));
    let queue = Mutex::new(items.into_iter().enumerate());
    let work = || -> Result<Vec<_>, E> {
        let taken = std::iter::from_fn(|| queue.lock().expect("taking an item does not panic").next());
        taken.map(|(index, item)| Ok((index, map(item)?))).collect()
    };
    thread::scope(|scope| {
        // If the system refuses a thread, the others do its share.
        let spawn = |_| thread::Builder::new().name("promql".to_owned()).spawn_scoped(scope, work).ok();
        let others = Vec::from_iter((1..threads).filter_map(spawn));
        let mut results = work()?;
        for other in others {
            results.extend(other.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))?);
        }
        results.sort_unstable_by_key(|(index, _)| *index);
        Ok(results.into_iter().map(|(_, result)| result).collect())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_keep_their_order_and_an_error_is_reported() {
        let double = |failing| {
            map_in_parallel(Vec::from_iter(0..50_000), usize::MAX, move |item| {
                if item == failing { Err(item) } else { Ok(2 * item) }
            })
        };
        assert_eq!(double(-1), Ok(Vec::from_iter((0..100_000).step_by(2))));
        assert_eq!(double(40_000), Err(40_000));
    }
}
