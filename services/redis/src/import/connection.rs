//! Connects to one side of an import. No message repeats a URL, which may hold a password.

use redis::{
    Client, Connection, ConnectionAddr, IntoConnectionInfo, RedisError, RedisResult, TlsCertificates,
};
use service_cli::Failure;
use std::path::Path;
use std::time::Duration;

pub(super) struct RedisServer {
    side: &'static str,
    client: Client,
}

impl RedisServer {
    /// A password in the URL overrides `password`.
    pub(super) fn new(
        side: &'static str,
        url: &str,
        password: Option<&str>,
        ca_file: Option<&Path>,
    ) -> Result<Self, Failure> {
        let invalid = |why: &str| Failure::Usage(format!("the {side}'s URL {why}"));
        let info = url
            .into_connection_info()
            .map_err(|_| invalid("must be redis://HOST:PORT or rediss://HOST:PORT"))?;
        let mut settings = info.redis_settings().clone();
        if settings.db() != 0 || url.ends_with("/0") {
            return Err(invalid("names a database; use --db instead"));
        }
        if let (None, Some(password)) = (settings.password(), password) {
            settings = settings.set_password(password);
        }
        let info = info.set_redis_settings(settings);
        let client = match ca_file.filter(|_| matches!(info.addr(), ConnectionAddr::TcpTls { .. })) {
            Some(file) => {
                let root_cert =
                    Some(std::fs::read(file).map_err(|error| Failure::on_path("read", file, error))?);
                Client::build_with_tls(info, TlsCertificates { client_tls: None, root_cert })
            }
            None => Client::open(info),
        };
        Ok(Self { side, client: client.map_err(Failure::from_error)? })
    }

    /// The first connection.
    pub(super) fn open(&self, timeout: Duration) -> Result<Connection, Failure> {
        let is_plain = matches!(self.client.get_connection_info().addr(), ConnectionAddr::Tcp(..));
        let connection =
            self.connect(timeout).and_then(|mut open| redis::cmd("PING").exec(&mut open).map(|()| open));
        connection.map_err(|error| match self.failure(&error) {
            failure if is_plain && error.is_connection_dropped() && !error.is_connection_refusal() => {
                Failure::Failed(format!("{failure}; if it requires TLS, use rediss://"))
            }
            failure => failure,
        })
    }

    pub(super) fn connect(&self, timeout: Duration) -> RedisResult<Connection> {
        let connection = self.client.get_connection_with_timeout(timeout)?;
        connection.set_read_timeout(Some(timeout))?;
        connection.set_write_timeout(Some(timeout))?;
        Ok(connection)
    }

    pub(super) fn failure(&self, error: &RedisError) -> Failure {
        let reason =
            if error.is_timeout() { "no reply within --timeout".to_owned() } else { error.to_string() };
        Failure::Failed(format!(
            "the {} at {}: {reason}",
            self.side,
            self.client.get_connection_info().addr()
        ))
    }
}
