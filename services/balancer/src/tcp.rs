//! Connections in any protocol, each handed on to a program as a whole.

use crate::balancer::Balancer;
use crate::caller::Caller;
use crate::symptom::Symptom;
use service_host::{Connection, Failure};
use std::io;
use tokio::io::copy_bidirectional;

/// Hands a connection that came to `port` on to a program of its pool.
pub(crate) async fn serve(
    balancer: &Balancer,
    port: &str,
    mut connection: Connection,
) -> Result<(), Failure> {
    balancer.connected();
    let table = balancer.table();
    let Some(pool) = table.ports.get(port) else { return Err(format!("no pool is behind {port}").into()) };
    let caller = Caller::new(connection.peer(), connection.local()?, &table.trusts);
    let mut tried = Vec::new();
    loop {
        let (member, _work) = pool.choose(caller.key, &tried)?;
        let backend = &pool.members[member].backend;
        match backend.connect(&pool.config, (caller.peer, caller.local)).await {
            Ok(mut program) => {
                backend.succeeded();
                return match copy_bidirectional(&mut connection, &mut program).await {
                    Ok(_) => Ok(()),
                    // How most connections end, one way or the other.
                    Err(error) if error.kind() == io::ErrorKind::ConnectionReset => Ok(()),
                    Err(error) => Err(error.into()),
                };
            }
            // The node's own shortage says nothing about the backend.
            Err(error) if error.kind() == io::ErrorKind::QuotaExceeded => return Err(error.into()),
            // Nothing was handed on yet.
            Err(error) => {
                tracing::debug!(backend = backend.address, %error, "a program takes no connection");
                pool.failed(member, Symptom::of_error(&error));
                tried.push(member);
            }
        }
    }
}
