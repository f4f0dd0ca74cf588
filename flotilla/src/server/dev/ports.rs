//! Free ports for `--port 0`.
//!
//! Nodes must know each other's ports before they start, and find their own free after a restart. So a process reserves a whole
//! block by listening on its base port, which no node uses. The kernel grants that to one process, and releases it with the process.

use super::arguments::DevArgs;
use super::directory::recorded_port;
use service_cli::Failure;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::Range;

/// Below the ephemeral range, so that no outgoing connection takes a reserved port.
const RESERVABLE_PORTS: Range<u16> = 10_000..32_750;

const PORTS_PER_CLUSTER: u16 = 250;

/// Replaces a port of 0 in `args`. The ports are reserved until the result is dropped.
pub(super) fn reserve_ports(args: &mut DevArgs) -> Result<Option<TcpListener>, Failure> {
    if args.port != 0 {
        return Ok(None);
    }
    if let Some(port) = args.data.as_deref().and_then(recorded_port) {
        args.port = port;
        return listen(port).map(Some).map_err(|error| {
            Failure::Failed(format!("the cluster in --data needs its earlier ports, from {port} on: {error}"))
        });
    }
    let mut bases = Vec::from_iter(RESERVABLE_PORTS.step_by(PORTS_PER_CLUSTER.into()));
    if args.data.is_some() {
        // It will need the same ports again, so it avoids those that throwaway clusters try first.
        bases.reverse();
    }
    let is_free = |port: u16| listen(port).is_ok() && UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    for base in bases {
        // Reserve first: probing another process's block could make its node fail to bind.
        if let Ok(reservation) = listen(base)
            && (base + 1..base + PORTS_PER_CLUSTER).all(is_free)
        {
            args.port = base;
            return Ok(Some(reservation));
        }
    }
    Err(Failure::Failed(format!(
        "no block of {PORTS_PER_CLUSTER} ports is free in {RESERVABLE_PORTS:?}: run fewer clusters at once, or give --port"
    )))
}

fn listen(port: u16) -> std::io::Result<TcpListener> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::dev::services::dev_services_config;

    /// Clusters whose nodes do not listen yet get different blocks, and the largest cluster fits into one.
    #[test]
    fn reservations_do_not_overlap() {
        let (mut one, mut other) = (DevArgs::default(), DevArgs::default());
        let _reservations = [reserve_ports(&mut one).unwrap(), reserve_ports(&mut other).unwrap()];
        assert!(one.port.abs_diff(other.port) >= PORTS_PER_CLUSTER);
        for (name, address) in dev_services_config(9, &[]).listen_addresses() {
            assert!(proto::split_address(address).unwrap().1 < PORTS_PER_CLUSTER, "{name}");
        }
    }
}
