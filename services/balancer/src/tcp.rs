//! Forwards TCP connections to backends.

use crate::backend::InflightGuard;
use crate::balancer::BalancerState;
use crate::client_info::ClientInfo;
use crate::failure_kind::BackendFailureKind;
use crate::table::BackendPool;
use service_host::{Connection, Failure, Refusal, RefusalKind};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::Instant;

/// Forwards a connection at `port` to a backend of its pool.
pub(crate) async fn proxy_connection(
    balancer: &BalancerState,
    port: &str,
    mut connection: Connection,
) -> Result<(), Failure> {
    balancer.count_connection();
    let connecting = connect_to_backend(balancer, port, connection.peer(), connection.local()?);
    let (mut backend, _work) = balancer.host.measured(port, connecting).await?;
    match upstream::splice(&mut connection, &mut backend, Duration::MAX).await {
        Ok(()) => Ok(()),
        // A reset is a normal way for a connection to end.
        Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Connects to a backend of the pool at `port`, and counts the result.
async fn connect_to_backend(
    balancer: &BalancerState,
    port: &str,
    peer: SocketAddr,
    local: SocketAddr,
) -> Result<(TcpStream, InflightGuard), Failure> {
    let table = balancer.routing_table();
    let Some((pool, traffic)) = table.ports.get(port) else {
        let (reason, remedy) =
            ("a TCP port has no pool", "give the port a pool in the balancer's configuration");
        let refusal = Refusal { kind: RefusalKind::Connection, source: balancer.host.name(), reason, remedy };
        balancer.host.refusals().record(refusal, &format_args!("{peer}, port {port}"));
        return Err(format!("no pool is configured for {port}").into());
    };
    let began = Instant::now();
    let connected = try_backends(balancer, pool, &ClientInfo::new(peer, local, &table.trusts)).await;
    traffic.record(connected.is_err(), began.elapsed());
    connected
}

/// Tries the pool's backends until one accepts.
async fn try_backends(
    balancer: &BalancerState,
    pool: &BackendPool,
    caller: &ClientInfo,
) -> Result<(TcpStream, InflightGuard), Failure> {
    let mut tried = Vec::new();
    loop {
        let (member, work) = pool
            .choose_backend(caller.key, &tried)
            .inspect_err(|_| balancer.record_if_full(pool, caller.peer))?;
        let backend = &pool.members[member].backend;
        match backend.connect(&pool.config, (caller.peer, caller.local)).await {
            Ok(stream) => {
                backend.record_success();
                return Ok((stream, work));
            }
            // The node's own shortage says nothing about the backend.
            Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => {
                balancer.host.refusals().record_socket_error(balancer.host.name(), &error);
                return Err(error.into());
            }
            // No bytes were forwarded yet, so a retry is safe.
            Err(error) => {
                tracing::debug!(backend = backend.address, %error, "cannot connect to a backend");
                pool.record_failure(member, BackendFailureKind::from_error(&error));
                tried.push(member);
            }
        }
    }
}
