//! A node's configuration, read from a file, then the environment, then flags. Each setting is declared once, with
//! [`proto::settings!`], in `node` or in the component or service that uses it. This module
//! does not read the environment: `main` passes it in.

mod access;
mod audit;
mod backup;
mod connection_limits;
#[cfg(test)]
mod deployed;
mod environment_file;
mod layers;
mod list;
mod members;
mod node;
mod otel_variables;
mod precedence;
#[cfg(test)]
mod reference;
mod render;
mod sample;
mod schema;
mod services;
mod systemd_unit;
mod tls;
mod traces;

pub(crate) use self::access::AccessConfig;
pub(crate) use self::backup::BackupConfig;
pub(crate) use self::tls::TlsConfig;
pub(crate) use self::traces::TracesConfig;
#[cfg(test)]
use layers::load_config;
pub(crate) use layers::{ConfigOverrides, load_config_over};
pub(crate) use members::FoundingMembers;
pub(crate) use node::{Config, is_loopback, is_unspecified};
pub(crate) use otel_variables::VARIABLES as STANDARD_VARIABLES;
pub(crate) use render::render_config;
pub(crate) use sample::sample_config;
pub(crate) use services::ServicesConfig;
pub(crate) use systemd_unit::{ConfigWithSources, SystemdUnitSettings};
