//! Probes the machine's capabilities. Installs nothing, and reports each missing one with the command that provides it.

use crate::network::Namespaces;
use std::path::Path;
use tests::{Shim, SmallDisks};

/// What can be done to processes here.
#[derive(Clone, Debug)]
pub(crate) struct Capabilities {
    /// Network namespaces with their own packet filters can be made.
    pub(crate) namespaces: bool,
    /// File systems can be mounted.
    pub(crate) mounts: bool,
    /// The library that makes a process's disk fail and misleads its clocks compiles.
    pub(crate) shim: bool,
    /// What is not there, and what would bring it.
    pub(crate) missing: Vec<String>,
}

impl Capabilities {
    /// Looks and tries; the shim is compiled into `folder`.
    pub(crate) fn find(folder: &Path) -> Self {
        let mut missing = Vec::new();
        let namespaces = Namespaces::try_out().map_err(|error| {
            missing.push(format!(
                "network namespaces: {error:#} (needs root and `apt-get install iproute2 iptables`); \
                 links go through proxies instead"
            ));
        });
        let mounts = matches!(SmallDisks::try_mount(&[""], 1, 1), Ok(Some(_)));
        if !mounts {
            missing.push("tmpfs mounts (need root); full disks are pretended by the shim instead".to_owned());
        }
        let shim = Shim::new(folder, "probe").is_ok();
        if !shim {
            let bring = "a C compiler named cc (`apt-get install gcc libc6-dev`)";
            missing.push(format!("{bring}: no I/O errors, and clocks are left alone"));
        }
        Self { namespaces: namespaces.is_ok(), mounts, shim, missing }
    }
}
