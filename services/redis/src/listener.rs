//! Moves each connection between its own task, which serves any command, and an [event loop](crate::event_loop), which serves
//! the simple commands of many connections at a fraction of the cost.

use crate::connection::{RedisConnection, ServeOutcome};
use crate::event_loop::{Departure, EventLoops};
use crate::node::RedisNodeState;
use service_host::{Connection, Failure};
use std::pin::pin;
use std::sync::Arc;

/// How many batches of simple commands in a row send a connection to an event loop. The number doubles after each stay that has
/// saved nothing: that of a client with mixed commands, or of the only one.
const STREAK_MIN: u32 = 4;
const STREAK_MAX: u32 = 1_024;

pub(crate) async fn serve_connection(
    node: Arc<RedisNodeState>,
    loops: Arc<EventLoops>,
    socket: Connection,
) -> Result<(), Failure> {
    let mut connection = Box::new(RedisConnection::new(node, socket));
    let (memory, client) = (connection.session.memory.engine_replies.clone(), connection.client.clone());
    let mut streak_min = STREAK_MIN;
    while memory.scope(pin!(connection.serve(streak_min))).await? == ServeOutcome::Shareable {
        let was_worthwhile;
        Departure { connection, was_worthwhile } = tokio::select! {
            biased;
            () = client.kill.notified() => break,
            departure = loops.serve(connection) => departure?,
        };
        streak_min = if was_worthwhile { STREAK_MIN } else { STREAK_MAX.min(2 * streak_min) };
        connection.flush().await?;
    }
    Ok(())
}
