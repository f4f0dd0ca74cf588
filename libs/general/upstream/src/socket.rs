//! Has the kernel notice a machine that has fallen silent. The other kernel acknowledges packets however busy its programs are.

use socket2::{SockRef, TcpKeepalive};
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);

/// Without a [silence timeout](set_silence_timeout), a connection outlasts an outage of this many intervals.
const KEEPALIVE_RETRIES: u32 = 120;

/// Probes the connection every second while it is idle. It fails as soon as the other machine says that it has forgotten it.
///
/// # Errors
/// If the system refuses the option.
pub fn enable_keepalive(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new().with_time(KEEPALIVE_INTERVAL).with_interval(KEEPALIVE_INTERVAL);
    SockRef::from(stream).set_tcp_keepalive(&keepalive.with_retries(KEEPALIVE_RETRIES))
}

/// Fails the connection once data or [keepalive probes](enable_keepalive) stay unacknowledged for `timeout`; only on Linux.
///
/// A full receive window counts as silence. So pass `None` before sending more than a server's kernel accepts unread.
///
/// # Errors
/// If the system refuses the option.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables, reason = "other systems lack the option"))]
pub fn set_silence_timeout(stream: &TcpStream, timeout: Option<Duration>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    SockRef::from(stream).set_tcp_user_timeout(timeout)?;
    Ok(())
}
