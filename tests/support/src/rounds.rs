//! The two forms of a test that repeats itself: `tests/run` runs a few rounds, seeds or seconds, and `tests/run --long` all.

/// `full` if `FLOTILLA_FULL_ROUNDS` is set, and otherwise `few`.
pub fn rounds<T>(full: T, few: T) -> T {
    if std::env::var_os("FLOTILLA_FULL_ROUNDS").is_some() { full } else { few }
}

/// A test's fixed seed, moved by `FLOTILLA_SEED_OFFSET`.
///
/// # Panics
/// If the variable is no number.
pub fn seed_of(seed: u64) -> u64 {
    let offset = std::env::var("FLOTILLA_SEED_OFFSET").map(|offset| offset.parse::<u64>());
    offset.map_or(seed, |offset| seed + 1_000 * offset.expect("FLOTILLA_SEED_OFFSET is a number"))
}
