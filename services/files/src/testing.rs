//! What the unit tests share.

use axum::http::{HeaderMap, HeaderName};
use proptest::test_runner::{Config, RngSeed};

/// Makes a property test run the same cases every time. `PROPTEST_RNG_SEED` selects others.
pub(crate) fn seeded() -> Config {
    let default = Config::default();
    let rng_seed = if default.rng_seed == RngSeed::Random { RngSeed::Fixed(1) } else { default.rng_seed };
    Config { rng_seed, ..default }
}

pub(crate) fn header_map(headers: &[(&str, &str)]) -> HeaderMap {
    headers
        .iter()
        .map(|(name, value)| (name.parse::<HeaderName>().unwrap(), value.parse().unwrap()))
        .collect()
}
