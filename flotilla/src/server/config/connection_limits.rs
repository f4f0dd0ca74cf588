//! Fits each `connections_max` that the operator has not set to the node's memory limit and open files. The limits of streams and
//! watches follow from these.
//!
//! All ports share the descriptors by demand, apart from a reserve: see [`service_host::ConnectionKind`].

use super::node::Config;
use super::precedence::{LayerOf, SettingLayer};
use service_host::{ListenerSettings, descriptor_reserve};

/// The memory that an idle connection is assumed to take at the HTTP API, and at a service's port.
const API_CONNECTION_BYTES: u64 = 16 << 10;
const SERVICE_CONNECTION_BYTES: u64 = 32 << 10;

/// The largest default. More than this is more likely a client's leak than a need.
const DEFAULT_MAX: u64 = 1 << 16;

/// What a node may use.
#[derive(Clone, Copy, Debug)]
pub(super) struct NodeResources {
    pub(super) memory_bytes: u64,
    pub(super) files: usize,
}

impl NodeResources {
    pub(super) fn fit_defaults(self, config: &mut Config, layer_of: LayerOf<'_>) {
        if layer_of("http.connections_max") == SettingLayer::Default {
            config.http.connections_max =
                self.connections_max(config.http.connections_max, API_CONNECTION_BYTES);
        }
        for (name, settings) in &mut config.services.0 {
            if let Some(port) = &mut settings.doors
                && layer_of(&format!("services.{name}.connections_max")) == SettingLayer::Default
            {
                // A service that declares fewer than usual has sessions that take more.
                let weight =
                    ListenerSettings::default().connections_max.div_ceil(port.connections_max.max(1));
                port.connections_max =
                    self.connections_max(port.connections_max, weight as u64 * SERVICE_CONNECTION_BYTES);
            }
        }
    }

    /// A port gets a quarter of the memory, and three quarters of the clients' descriptors. It keeps a larger `declared` limit:
    /// connections may take less than assumed, and a node that is short of memory refuses clients anyway.
    fn connections_max(self, declared: usize, connection_bytes: u64) -> usize {
        let fitting = (self.memory_bytes / 4 / connection_bytes).min(DEFAULT_MAX) as usize;
        let descriptors = (self.files - descriptor_reserve(self.files)) / 4 * 3;
        fitting.min(descriptors).max(declared)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Defaults grow with memory and open files, and never fall below the declared ones.
    #[test]
    fn defaults_follow_the_machine() {
        for (memory_mib, files, wanted) in [
            (512_u64, 1 << 20, [4_096, 10_000]),
            (512, 8_192, [3_072, 10_000]),
            (512, 1_024, [1_024, 10_000]),
            (192, 1 << 20, [1_536, 10_000]),
            (1 << 20, usize::MAX, [65_536, 65_536]),
        ] {
            let node = NodeResources { memory_bytes: memory_mib << 20, files };
            assert_eq!(
                [1_024, 10_000].map(|it| node.connections_max(it, SERVICE_CONNECTION_BYTES)),
                wanted,
                "{node:?}"
            );
        }
    }

    /// A limit that the operator has set stays, even if it equals the declared default.
    #[test]
    fn explicit_limits_stay() {
        for (layer, wanted) in [(SettingLayer::File, (4_096, 1_024)), (SettingLayer::Default, (8_192, 4_096))]
        {
            let mut config = Config::default();
            NodeResources { memory_bytes: 512 << 20, files: 1 << 20 }.fit_defaults(&mut config, &|_| layer);
            let port = config.services.0["sample"].doors.as_ref().unwrap();
            assert_eq!((config.http.connections_max, port.connections_max), wanted);
        }
    }

    /// The limit of TFTP's transfers grows too, at four times the memory for each.
    #[test]
    fn transfers_follow_the_machine() {
        let mut config = Config::default();
        NodeResources { memory_bytes: 512 << 20, files: 1 << 20 }
            .fit_defaults(&mut config, &|_| SettingLayer::Default);
        assert_eq!(config.services.0["tftp"].doors.as_ref().unwrap().connections_max, 1_024);
    }
}
