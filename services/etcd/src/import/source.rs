//! A gRPC client of the etcd that is imported. It only reads, so every call may be repeated.

use crate::framing::{Encoding, MessageBuffer, grpc_frame};
use crate::grpc::{GRPC_CONTENT_TYPE, MESSAGE_HEADER, STATUS_HEADER, poll_piece};
use crate::messages::{AuthenticateRequest, AuthenticateResponse, Message, RangeRequest, RangeResponse};
use crate::status::{GrpcCode, Status};
use axum::http::header::{CONTENT_TYPE, TE};
use axum::http::{HeaderMap, Request};
use bytes::Bytes;
use h2::RecvStream;
use h2::client::SendRequest;
use percent_encoding::percent_decode;
use service_cli::Failure;
use std::future::poll_fn;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};
use tokio_rustls::TlsConnector;

const WINDOW_BYTES: u32 = 8 << 20;
const GRPC_MESSAGE_BYTES_MAX: usize = i32::MAX as usize;

/// The time for one attempt, and for all of a call once the source has answered any.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_TIME: Duration = Duration::from_secs(120);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Where the source is, and how to authenticate there.
#[derive(Debug, clap::Args)]
pub(super) struct SourceArgs {
    /// One member of the source: HOST:PORT, or https://HOST:PORT for TLS
    endpoint: String,
    /// The certificate of the source's CA [default: this machine's]
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
    /// A client certificate for the source
    #[arg(long, value_name = "FILE", requires_all = ["source_key_file", "source_ca_file"])]
    source_cert_file: Option<PathBuf>,
    /// The key of that certificate
    #[arg(long, value_name = "FILE", requires = "source_cert_file")]
    source_key_file: Option<PathBuf>,
    /// A user of the source who may read all keys; the password comes from ETCDCTL_PASSWORD
    #[arg(long, value_name = "NAME")]
    source_user: Option<String>,
}

pub(super) struct ImportSource {
    address: String,
    tls: Option<TlsConnector>,
    login: Option<AuthenticateRequest>,
    /// With its token.
    connection: Option<(SendRequest<Bytes>, Option<String>)>,
    has_answered: bool,
    disconnected_at: Option<Instant>,
}

pub(super) struct ResponseStream {
    body: RecvStream,
    buffer: MessageBuffer,
}

impl ImportSource {
    pub(super) fn new(args: &SourceArgs) -> Result<Self, Failure> {
        let address = proto::strip_url_scheme(&args.endpoint).map_err(Failure::Usage)?;
        let config =
            match (&args.source_ca_file, args.source_cert_file.as_ref().zip(args.source_key_file.as_ref())) {
                (Some(authority), Some((certificate, key))) => {
                    Some(tls::client_config_with_certificate(authority, certificate, key))
                }
                (Some(authority), None) => Some(tls::client_config_with_ca(authority)),
                (None, _) => {
                    args.endpoint.starts_with("https://").then(|| Ok(tls::system_roots_client_config()))
                }
            };
        let tls = config.transpose().map_err(Failure::from_error)?.map(|mut config| {
            config.alpn_protocols = vec![b"h2".to_vec()];
            Arc::new(config).into()
        });
        let login = args.source_user.clone().map(|name| {
            std::env::var("ETCDCTL_PASSWORD").map(|password| AuthenticateRequest { name, password })
        });
        let login = login
            .transpose()
            .map_err(|_| Failure::Usage("--source-user needs a password in ETCDCTL_PASSWORD".into()))?;
        Ok(Self { address, tls, login, connection: None, has_answered: false, disconnected_at: None })
    }

    /// `method` is as in `KV/Range`.
    pub(super) async fn call<M: Message>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<M, Failure> {
        Ok(self.open(method, request).await?.0)
    }

    /// Reads a page of at most `bytes_max`, or else one key. etcd limits a page only by its number of keys, but a response
    /// begins with its length. The source may also refuse a large page or time out, so any failure leads to the single key.
    pub(super) async fn read_page(
        &mut self,
        request: &RangeRequest,
        bytes_max: usize,
    ) -> Result<RangeResponse, Failure> {
        if let Ok(Ok((page, _))) =
            timeout(ATTEMPT_TIMEOUT, self.try_open("KV/Range", request, bytes_max)).await
        {
            return Ok(page);
        }
        self.disconnect();
        self.call("KV/Range", &RangeRequest { limit: 1, ..request.clone() }).await
    }

    /// The first response, and the others.
    pub(super) async fn open<M: Message>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<(M, ResponseStream), Failure> {
        let began = Instant::now();
        loop {
            let status =
                match timeout(ATTEMPT_TIMEOUT, self.try_open(method, request, GRPC_MESSAGE_BYTES_MAX))
                    .await
                    .unwrap_or(Err(Status::TIMEOUT))
                {
                    Ok(opened) => return Ok(opened),
                    Err(status) => status,
                };
            self.disconnect();
            if !self.has_answered || status.code == GrpcCode::Unknown || began.elapsed() > RETRY_TIME {
                let (address, advice) = (&self.address, self.advice(&status));
                return Err(Failure::from_error(format!(
                    "the source {address} failed: {}{advice}",
                    status.message
                )));
            }
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub(super) fn login(&self) -> Option<&AuthenticateRequest> {
        self.login.as_ref()
    }

    /// The next call connects and authenticates again.
    pub(super) fn disconnect(&mut self) {
        (self.connection, self.disconnected_at) = (None, Some(Instant::now()));
    }

    pub(super) fn reconnected_since(&self, time: Instant) -> bool {
        self.disconnected_at >= Some(time)
    }

    fn advice(&self, status: &Status) -> &'static str {
        match (status.code, &self.tls) {
            _ if status.message == Status::USER_EMPTY.message => "; name a user with --source-user",
            (GrpcCode::Cancelled, None) if !self.has_answered => {
                "; if it uses TLS, begin its address with https://"
            }
            (GrpcCode::Unavailable, Some(_)) if !self.has_answered => {
                "; check that it uses TLS, with a certificate from --source-ca-file"
            }
            _ => "",
        }
    }

    async fn try_open<M: Message>(
        &mut self,
        method: &str,
        request: &impl Message,
        bytes_max: usize,
    ) -> Result<(M, ResponseStream), Status> {
        let (sender, token) = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect().await?,
        };
        let mut responses = self.send(&sender, token.as_deref(), method, request, bytes_max).await?;
        let first = responses.next().await?;
        (self.connection, self.has_answered) = (Some((sender, token)), true);
        Ok((first, responses))
    }

    async fn connect(&self) -> Result<(SendRequest<Bytes>, Option<String>), Status> {
        let socket = TcpStream::connect(&self.address).await.map_err(unavailable)?;
        socket.set_nodelay(true).map_err(unavailable)?;
        let sender = match &self.tls {
            None => handshake(socket).await?,
            Some(tls) => {
                let (host, _) = proto::split_address(&self.address).unwrap_or_default();
                handshake(
                    tls.connect(host.to_owned().try_into().map_err(unavailable)?, socket)
                        .await
                        .map_err(unavailable)?,
                )
                .await?
            }
        };
        let Some(login) = &self.login else { return Ok((sender, None)) };
        let AuthenticateResponse { token, .. } = self
            .send(&sender, None, "Auth/Authenticate", login, GRPC_MESSAGE_BYTES_MAX)
            .await?
            .next()
            .await?;
        Ok((sender, Some(token)))
    }

    async fn send(
        &self,
        sender: &SendRequest<Bytes>,
        token: Option<&str>,
        method: &str,
        request: &impl Message,
        bytes_max: usize,
    ) -> Result<ResponseStream, Status> {
        let url = format!(
            "{}://{}/etcdserverpb.{method}",
            if self.tls.is_some() { "https" } else { "http" },
            self.address
        );
        let head = Request::post(url)
            .header(CONTENT_TYPE, GRPC_CONTENT_TYPE)
            .header(TE, "trailers")
            .header("hasleader", "true");
        let head = token
            .into_iter()
            .fold(head, |head, token| head.header("token", token))
            .body(())
            .map_err(unavailable)?;
        let (response, mut body) = sender.clone().ready().await?.send_request(head, false)?;
        // A server that refuses the call by its headers may have reset the stream already. Its status says why.
        let sent = body.send_data(grpc_frame(request)?.into(), true);
        let (head, body) = response.await?.into_parts();
        match head.headers.contains_key(STATUS_HEADER) {
            true => Err(parse_status(&head.headers)),
            false => {
                sent?;
                Ok(ResponseStream { body, buffer: MessageBuffer::new(Encoding::Protobuf, bytes_max) })
            }
        }
    }
}

impl ResponseStream {
    /// The end of the stream is an error. Cancel-safe.
    pub(super) async fn next<M: Message>(&mut self) -> Result<M, Status> {
        loop {
            if let Some(message) = self.buffer.take()? {
                return Encoding::Protobuf.decode(message);
            }
            match poll_fn(|context| poll_piece(&mut self.body, context)).await {
                Some(piece) => self.buffer.push(&piece?),
                None => return Err(parse_status(&self.body.trailers().await?.unwrap_or_default())),
            }
        }
    }
}

async fn handshake(
    socket: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
) -> Result<SendRequest<Bytes>, Status> {
    // A watch that is not read must leave room for the other calls.
    let (sender, connection) = h2::client::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(4 * WINDOW_BYTES)
        .handshake(socket)
        .await?;
    // Its calls report its failure.
    common::task::spawn(connection);
    Ok(sender)
}

/// A failure that a new connection cannot mend gets the code `Unknown`.
fn parse_status(headers: &HeaderMap) -> Status {
    let number = headers.get(STATUS_HEADER).and_then(|it| it.to_str().ok()?.parse::<u16>().ok());
    let passing = [GrpcCode::Cancelled, GrpcCode::Unavailable, GrpcCode::Unauthenticated]
        .into_iter()
        .find(|code| Some(*code as u16) == number);
    let message = headers.get(MESSAGE_HEADER).map(|it| percent_decode(it.as_bytes()).decode_utf8_lossy());
    Status::new(passing.unwrap_or(GrpcCode::Unknown), message.unwrap_or("it sent no response".into()))
}

fn unavailable(error: impl ToString) -> Status {
    Status::new(GrpcCode::Unavailable, error)
}
