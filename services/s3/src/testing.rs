//! What the crate's tests share.

use axum::http::{HeaderMap, HeaderName};
use proptest::test_runner::{Config, RngSeed};

/// `PROPTEST_RNG_SEED` selects another.
const SEED: u64 = 0x5eed;

/// The configuration of a property test that runs the same cases each time.
pub(crate) fn seeded() -> Config {
    let default = Config::default();
    let rng_seed = if default.rng_seed == RngSeed::Random { RngSeed::Fixed(SEED) } else { default.rng_seed };
    Config { rng_seed, ..default }
}

/// Parses lines of the form `name: value`.
pub(crate) fn header_map(lines: &str) -> HeaderMap {
    let pairs = lines.lines().map(|line| line.split_once(": ").unwrap());
    pairs.map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap())).collect()
}
