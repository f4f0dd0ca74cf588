//! The kinds of data. To add one, implement [`Kind`] and list it in [`ALL`]: every procedure then covers it.

mod files;
mod keys;
mod kind;
mod telemetry;
mod topics;

pub use keys::USER_SPACE;
pub use kind::{Items, Kind};

pub const ALL: [&dyn Kind; 5] =
    [&keys::Keys, &files::Files, &topics::Topics, &telemetry::Logs, &telemetry::Metrics];
