//! Forwards TCP connections to backends.

use crate::balancer::BalancerState;
use crate::client_info::ClientInfo;
use crate::failure_kind::BackendFailureKind;
use service_host::{Connection, Failure};
use std::io;
use tokio::io::copy_bidirectional;

/// Forwards a connection at `port` to a backend of its pool.
pub(crate) async fn proxy_connection(
    balancer: &BalancerState,
    port: &str,
    mut connection: Connection,
) -> Result<(), Failure> {
    balancer.count_connection();
    let table = balancer.routing_table();
    let Some(pool) = table.ports.get(port) else {
        return Err(format!("no pool is configured for {port}").into());
    };
    let caller = ClientInfo::new(connection.peer(), connection.local()?, &table.trusts);
    let mut tried = Vec::new();
    loop {
        let (member, _work) = pool.choose_backend(caller.key, &tried)?;
        let backend = &pool.members[member].backend;
        match backend.connect(&pool.config, (caller.peer, caller.local)).await {
            Ok(mut program) => {
                backend.record_success();
                return match copy_bidirectional(&mut connection, &mut program).await {
                    Ok(_) => Ok(()),
                    // A reset is a normal way for a connection to end.
                    Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(()),
                    Err(error) => Err(error.into()),
                };
            }
            // The node's own shortage says nothing about the backend.
            Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => return Err(error.into()),
            // No bytes were forwarded yet, so a retry is safe.
            Err(error) => {
                tracing::debug!(backend = backend.address, %error, "cannot connect to a backend");
                pool.record_failure(member, BackendFailureKind::from_error(&error));
                tried.push(member);
            }
        }
    }
}
