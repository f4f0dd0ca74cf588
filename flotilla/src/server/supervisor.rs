//! Sends readiness notifications to systemd, for a unit of `Type=notify`.

use std::ffi::OsString;
use std::io;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};

/// The notification socket; `None` for a node started by hand.
#[derive(Clone, Debug, Default)]
pub(crate) struct SystemdNotifier(Option<OsString>);

impl SystemdNotifier {
    /// `socket` is the value of `NOTIFY_SOCKET`.
    pub(crate) fn new(socket: Option<OsString>) -> Self {
        Self(socket.filter(|socket| !socket.is_empty()))
    }

    /// Reports that the node holds its directory and answers. Readiness is not awaited, since it depends on nodes that may
    /// start later.
    pub(crate) fn notify_started(&self, serves: &str) {
        self.notify(&format!("READY=1\nSTATUS=serves clients at {serves}"));
    }

    /// Reports that shutdown has begun.
    pub(crate) fn notify_stopping(&self) {
        self.notify("STOPPING=1");
    }

    fn notify(&self, news: &str) {
        if let Some(socket) = &self.0
            && let Err(error) = send_datagram(socket, news)
        {
            tracing::warn!(socket = %socket.display(), "cannot notify the service manager: {error}");
        }
    }
}

/// Sends a datagram to a socket path, or to an abstract socket if the name starts with `@`.
fn send_datagram(socket: &OsString, news: &str) -> io::Result<()> {
    let address = match socket.as_bytes() {
        [b'@', name @ ..] => SocketAddr::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(news.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Both kinds of socket are notified; a missing socket is not an error.
    #[test]
    fn the_supervisor_is_notified() {
        let scratch = tempfile::tempdir().expect("a directory");
        let path = scratch.path().join("notify");
        let name = format!("flotilla-test-{}", std::process::id());
        let hidden = SocketAddr::from_abstract_name(&name).expect("a name");
        let listeners = [
            (path.clone().into_os_string(), UnixDatagram::bind(&path).expect("a socket")),
            (format!("@{name}").into(), UnixDatagram::bind_addr(&hidden).expect("a socket")),
        ];
        for (socket, listener) in listeners {
            SystemdNotifier::new(Some(socket)).notify_started("h:1");
            let mut news = [0; 99];
            let length = listener.recv(&mut news).expect("a datagram");
            assert_eq!(&news[..length], b"READY=1\nSTATUS=serves clients at h:1");
        }
        SystemdNotifier::new(Some(path.into_os_string())).notify_stopping();
        SystemdNotifier::new(None).notify_stopping();
    }
}
