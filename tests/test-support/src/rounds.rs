//! The two forms of a test that repeats itself: `tests/run` runs a few rounds, seeds or seconds, and `tests/run --long` all.

use std::ops::RangeInclusive;

/// `full` if `FLOTILLA_FULL_ROUNDS` is set, and otherwise `few`.
pub fn rounds<T>(full: T, few: T) -> T {
    if std::env::var_os("FLOTILLA_FULL_ROUNDS").is_some() { full } else { few }
}

/// The seeds in `variable`, as in `7` or `1-200`, or else `default`.
///
/// # Panics
/// If the variable names no seed.
pub fn seeds_from_env(variable: &str, default: RangeInclusive<u64>) -> RangeInclusive<u64> {
    let Ok(text) = std::env::var(variable) else { return default };
    let (first, last) = text.split_once('-').unwrap_or((text.as_str(), text.as_str()));
    match (first.parse::<u64>(), last.parse::<u64>()) {
        (Ok(first), Ok(last)) if first <= last => first..=last,
        _ => panic!("{variable} must be a seed or a range such as 1-200, not {text}"),
    }
}

/// A test's fixed seed, moved by `FLOTILLA_SEED_OFFSET`.
///
/// # Panics
/// If the variable is no number.
pub fn seed_of(seed: u64) -> u64 {
    let offset = std::env::var("FLOTILLA_SEED_OFFSET").map(|offset| offset.parse::<u64>());
    offset.map_or(seed, |offset| seed + 1_000 * offset.expect("FLOTILLA_SEED_OFFSET is a number"))
}
