//! The kinds of data. To add one, implement [`Kind`] and list it in [`ALL`]: every procedure then covers it.

mod files;
mod keys;
mod kind;
mod settings;
mod telemetry;
mod topics;

pub use keys::USER_SPACE;
pub use kind::{Items, Kind};

pub const ALL: [&dyn Kind; 6] =
    [&keys::Keys, &files::Files, &topics::Topics, &telemetry::Logs, &telemetry::Metrics, &settings::Settings];
