//! The kinds of data. To add one, implement [`Kind`] and list it in [`ALL`]: every procedure then covers it.

mod balancer;
mod documents;
mod files;
mod keys;
mod kind;
mod redis;
mod rooms;
mod settings;
mod telemetry;
mod topics;

pub use keys::USER_SPACE;
pub use kind::{Items, Kind};

pub const ALL: [&dyn Kind; 13] = [
    &keys::Keys,
    &files::Files,
    &topics::Topics,
    &telemetry::Logs,
    &telemetry::Metrics,
    &settings::Settings,
    &redis::Databases,
    &rooms::Rooms,
    &documents::SCHEDULES,
    &documents::BATCHES,
    &documents::STREAMS,
    &documents::SUBSCRIPTIONS,
    &balancer::Balancer,
];
