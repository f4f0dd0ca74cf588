//! The faults that tests inject into a cluster of real processes while clients work.

use crate::{Cluster, ProxiedPeerNetwork};
use std::collections::BTreeSet;
use std::time::Duration;

/// What happens to the victims.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// SIGKILL, and later a restart.
    Kill,
    /// SIGSTOP, and later SIGCONT.
    Pause,
    /// They reach only each other.
    Partition,
}

impl Fault {
    /// Every kind.
    pub const ALL: [Self; 3] = [Self::Kill, Self::Pause, Self::Partition];

    /// How long a test injects faults: `FLOTILLA_TEST_FAULT_SECONDS`, or else `default_s`.
    ///
    /// # Panics
    /// If the variable is no number.
    pub fn test_duration(default_s: u64) -> Duration {
        let seconds = std::env::var("FLOTILLA_TEST_FAULT_SECONDS").map_or(Ok(default_s), |text| text.parse());
        Duration::from_secs(seconds.expect("FLOTILLA_TEST_FAULT_SECONDS is a whole number"))
    }

    /// Applies the fault to `victims`, awaits `meanwhile`, and ends the fault.
    pub async fn inject(
        self,
        victims: &BTreeSet<u64>,
        cluster: &mut Cluster,
        network: &ProxiedPeerNetwork,
        meanwhile: impl AsyncFnOnce(),
    ) {
        match self {
            Self::Kill => {
                for &victim in victims {
                    cluster.node(victim).kill().await;
                }
                meanwhile().await;
                cluster.start_all().await;
            }
            Self::Pause => {
                victims.iter().for_each(|&victim| cluster.node(victim).signal("STOP"));
                meanwhile().await;
                victims.iter().for_each(|&victim| cluster.node(victim).signal("CONT"));
            }
            Self::Partition => {
                network.separate(victims.clone());
                meanwhile().await;
                network.separate(BTreeSet::new());
            }
        }
    }
}
