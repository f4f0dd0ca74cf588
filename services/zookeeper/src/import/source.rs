//! A client of the ZooKeeper that is imported. It only reads, so every call may be repeated.

use crate::credentials::MASKED_DIGEST;
use bytes::Bytes;
use service_cli::Failure;
use service_cli::escape::escape_line;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;
use zookeeper_wire::{AclEntry, ConnectRequest, ErrorCode, Request, Response, Stat, ZooKeeperClient};

/// The time for one attempt, and for all of a call once the source has answered any.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_TIME: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

const PASSWORD_VARIABLE: &str = "ZOOKEEPER_PASSWORD";

/// Where the source is, and how to authenticate there.
#[derive(Debug, clap::Args)]
pub(super) struct SourceArgs {
    /// One server of the source
    #[arg(value_name = "HOST:PORT")]
    address: String,
    /// Use TLS, with this certificate of the source's CA
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
    /// A client certificate for the source
    #[arg(long, value_name = "FILE", requires_all = ["source_key_file", "source_ca_file"])]
    source_cert_file: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "source_cert_file")]
    source_key_file: Option<PathBuf>,
    /// A digest user who may read all znodes and their ACLs, such as the super user; the password comes from ZOOKEEPER_PASSWORD
    #[arg(long, value_name = "NAME")]
    source_user: Option<String>,
}

pub(super) struct ImportSource {
    address: String,
    tls: Option<TlsConnector>,
    login: Option<Request>,
    client: Option<ZooKeeperClient<Box<dyn SourceStream>>>,
    /// The newest in any reply; `None` until there is one.
    last_zxid: Option<i64>,
}

pub(super) struct SourceZnode {
    pub(super) data: Option<Bytes>,
    pub(super) stat: Stat,
    pub(super) acl: Vec<AclEntry>,
    pub(super) children: Vec<String>,
}

trait SourceStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> SourceStream for S {}

impl ImportSource {
    pub(super) fn new(args: SourceArgs) -> Result<Self, Failure> {
        if proto::split_address(&args.address).is_none() || args.address.contains(',') {
            return Err(Failure::Usage(format!(
                "the source must be one HOST:PORT, without a chroot: {}",
                args.address
            )));
        }
        let config =
            args.source_ca_file.map(|authority| match args.source_cert_file.zip(args.source_key_file) {
                Some((certificate, key)) => {
                    tls::client_config_with_certificate(&authority, &certificate, &key)
                }
                None => tls::client_config_with_ca(&authority),
            });
        let tls = config.transpose().map_err(Failure::from_error)?.map(|config| Arc::new(config).into());
        let credential =
            args.source_user.map(|user| std::env::var(PASSWORD_VARIABLE).map(|it| format!("{user}:{it}")));
        let credential = credential
            .transpose()
            .map_err(|_| Failure::Usage(format!("--source-user needs a password in {PASSWORD_VARIABLE}")))?;
        let login = credential.map(|it| Request::Auth {
            kind: 0,
            scheme: "digest".into(),
            credential: Some(it.into()),
        });
        Ok(Self { address: args.address, tls, login, client: None, last_zxid: None })
    }

    /// Checks that the root can be read, and returns the id of the session.
    pub(super) async fn open(&mut self) -> Result<i64, Failure> {
        self.read(&["/".into()]).await?;
        Ok(self.client.as_ref().map_or(0, |client| client.session.session))
    }

    pub(super) fn last_zxid(&self) -> u64 {
        self.last_zxid.unwrap_or(0).cast_unsigned()
    }

    /// Makes the server catch up with its leader.
    pub(super) async fn sync(&mut self) -> Result<(), Failure> {
        let result = self.call(&[Request::Sync { path: "/".into() }]).await?.remove(0);
        result.map(drop).map_err(|code| Failure::Failed(format!("the source refuses `sync` with {code}")))
    }

    /// `None` for a znode that is gone.
    pub(super) async fn read(&mut self, paths: &[String]) -> Result<Vec<Option<SourceZnode>>, Failure> {
        let requests = paths.iter().flat_map(|path| {
            let [data, acl, children] = [path; 3].map(String::clone);
            [
                Request::GetData { path: data, watch: false },
                Request::GetAcl { path: acl },
                Request::GetChildren { path: children, watch: false },
            ]
        });
        let results = self.call(&Vec::from_iter(requests)).await?;
        paths
            .iter()
            .zip(results.as_chunks().0)
            .map(|(path, results)| parse_znode(path, results.clone()))
            .collect()
    }

    async fn call(&mut self, requests: &[Request]) -> Result<Vec<Result<Response, ErrorCode>>, Failure> {
        let began = Instant::now();
        loop {
            let error = match timeout(ATTEMPT_TIMEOUT, self.try_call(requests)).await {
                Ok(Ok(results)) => return Ok(results),
                Ok(Err(error)) => error,
                Err(elapsed) => elapsed.into(),
            };
            if self.last_zxid.is_none() || began.elapsed() > RETRY_TIME {
                let advice = if self.last_zxid.is_none() {
                    "; check that this is its client port, and whether that uses TLS"
                } else {
                    ""
                };
                return Err(Failure::from_error(format!(
                    "the source {} failed: {error}{advice}",
                    self.address
                )));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    async fn try_call(&mut self, requests: &[Request]) -> io::Result<Vec<Result<Response, ErrorCode>>> {
        let mut client = match self.client.take() {
            Some(client) => client,
            None => self.connect().await?,
        };
        requests.iter().for_each(|request| client.send(request));
        let mut results = Vec::with_capacity(requests.len());
        for _ in requests {
            let reply = client.receive().await?;
            if reply.result == Err(ErrorCode::AUTH_REQUIRED) {
                return Err(io::Error::other("it requires authentication, which --source-user gives"));
            }
            self.last_zxid = self.last_zxid.max(Some(reply.zxid));
            results.push(reply.result);
        }
        self.client = Some(client);
        Ok(results)
    }

    async fn connect(&self) -> io::Result<ZooKeeperClient<Box<dyn SourceStream>>> {
        let socket = TcpStream::connect(&self.address).await?;
        socket.set_nodelay(true)?;
        let stream: Box<dyn SourceStream> = match &self.tls {
            None => Box::new(socket),
            Some(tls) => {
                let (host, _) = proto::split_address(&self.address).unwrap_or_default();
                Box::new(tls.connect(host.to_owned().try_into().map_err(io::Error::other)?, socket).await?)
            }
        };
        let request = ConnectRequest {
            last_zxid: self.last_zxid.unwrap_or(0),
            timeout_ms: ATTEMPT_TIMEOUT.as_millis() as i32,
            ..ConnectRequest::default()
        };
        let mut client = ZooKeeperClient::connect(stream, &request).await?;
        if let Some(login) = &self.login {
            client.call(login).await?.result.map_err(|_| io::Error::other("it refuses --source-user"))?;
        }
        Ok(client)
    }
}

fn parse_znode(
    path: &str,
    results: [Result<Response, ErrorCode>; 3],
) -> Result<Option<SourceZnode>, Failure> {
    let is_masked = |it: &AclEntry| {
        it.scheme == "digest" && it.id.split_once(':').is_some_and(|it| it.1 == MASKED_DIGEST)
    };
    match results {
        [Ok(Response::Data(data, stat)), Ok(Response::Acl(acl, _)), Ok(Response::Names(children))]
            if !acl.iter().any(is_masked) =>
        {
            Ok(Some(SourceZnode { data, stat, acl, children }))
        }
        _ if results.contains(&Err(ErrorCode::NO_NODE)) => Ok(None),
        _ => Err(Failure::Failed(match results.into_iter().find_map(Result::err) {
            Some(ErrorCode::NO_AUTH) | None => format!(
                "the source's ACL hides {} or its digests; name a user with all permissions, such as its super user, with --source-user, and check its password",
                escape_line(path)
            ),
            Some(code) => format!("the source answers a read of {} with {code}", escape_line(path)),
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use zookeeper_wire::ConnectResponse;

    /// A source that answers a ping which was never sent fails the call, so such replies cannot pile up.
    #[tokio::test]
    async fn a_stray_ping_reply_is_malformed() {
        let mut replies = bytes::BytesMut::new();
        ConnectResponse { timeout_ms: 1, session: 1, password: Bytes::new(), is_read_only: None }
            .encode(&mut replies);
        Response::encode(-2, 0, &Ok(Response::Empty), &mut replies);
        let stream = tokio::io::join(&replies[..], tokio::io::sink());
        let mut client = ZooKeeperClient::connect(stream, &ConnectRequest::default()).await.unwrap();
        let error = client.call(&Request::CloseSession {}).await.err();
        assert_eq!(error.map(|it| it.kind()), Some(io::ErrorKind::InvalidData));
    }
}
