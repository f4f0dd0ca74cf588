//! A raw client of ZooKeeper's protocol, and its requests in short.

use bytes::Bytes;
use std::io;
use std::ops::{Deref, DerefMut};
use test_support::{in_time, until_some};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use zookeeper_wire::{
    AclEntry, ConnectRequest, ErrorCode, MultiOperations, Request, Response, Stat, WatchEvent,
    ZooKeeperClient,
};

pub const BAD_VERSION: ErrorCode = ErrorCode(-103);
pub const NODE_EXISTS: ErrorCode = ErrorCode(-110);

/// The longest that the endpoint grants by default.
pub const SESSION_TIMEOUT_MS: i32 = 40_000;

pub struct ZooKeeperConnection(ZooKeeperClient<TcpStream>);

impl ZooKeeperConnection {
    pub async fn try_connect(address: &str, request: &ConnectRequest) -> io::Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        ZooKeeperClient::connect(socket, request).await.map(Self)
    }

    /// Tries until the server answers.
    pub async fn connect(address: &str, request: &ConnectRequest) -> Self {
        until_some("the handshake succeeds", async || Self::try_connect(address, request).await.ok()).await
    }

    pub async fn open(address: &str) -> Self {
        Self::connect(address, &new_session(SESSION_TIMEOUT_MS)).await
    }

    /// What resumes its session.
    pub fn resumption(&self, last_zxid: i64) -> ConnectRequest {
        let (session, password) = (self.session.session, self.session.password.clone());
        ConnectRequest { last_zxid, session, password, ..new_session(self.session.timeout_ms) }
    }

    pub async fn result(&mut self, request: Request) -> Result<Response, ErrorCode> {
        in_time(self.call(&request)).await.unwrap_or_else(|error| panic!("{request:.200?}: {error}")).result
    }

    pub async fn succeed(&mut self, request: Request) -> Response {
        let opcode = request.opcode();
        self.result(request).await.unwrap_or_else(|code| panic!("opcode {opcode}: {code}"))
    }

    /// After a `sync`.
    pub async fn stat(&mut self, path: &str) -> Option<Stat> {
        self.succeed(sync()).await;
        self.result(Request::Exists { path: path.into(), watch: false }).await.ok()?.stat()
    }

    /// Those of all writes so far.
    pub async fn take_events(&mut self) -> Vec<WatchEvent> {
        self.succeed(sync()).await;
        std::mem::take(&mut self.events)
    }

    /// Whether the server closes the connection in place of another reply.
    pub async fn is_closed(&mut self) -> bool {
        in_time(self.call(&sync())).await.is_err()
    }
}

impl Deref for ZooKeeperConnection {
    type Target = ZooKeeperClient<TcpStream>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for ZooKeeperConnection {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}

pub async fn four_letter_word(address: &str, word: &str) -> String {
    let (mut socket, mut answer) = (TcpStream::connect(address).await.expect("it listens"), String::new());
    socket.write_all(word.as_bytes()).await.expect("it is sent");
    socket.shutdown().await.expect("it is sent");
    in_time(socket.read_to_string(&mut answer)).await.expect("an answer");
    answer
}

pub fn new_session(timeout_ms: i32) -> ConnectRequest {
    ConnectRequest {
        timeout_ms,
        password: vec![0; 16].into(),
        allows_read_only: Some(false),
        ..ConnectRequest::default()
    }
}

pub fn data(text: impl AsRef<[u8]>) -> Option<Bytes> {
    Some(Bytes::copy_from_slice(text.as_ref()))
}

pub fn create(path: &str, text: impl AsRef<[u8]>, flags: i32) -> Request {
    Request::Create { path: path.into(), data: data(text), acl: vec![AclEntry::open()], flags }
}

pub fn set(path: &str, text: impl AsRef<[u8]>, version: i32) -> Request {
    Request::SetData { path: path.into(), data: data(text), version }
}

pub fn delete(path: &str) -> Request {
    Request::Delete { path: path.into(), version: -1 }
}

pub fn get(path: &str, watch: bool) -> Request {
    Request::GetData { path: path.into(), watch }
}

pub fn children(path: &str, watch: bool) -> Request {
    Request::GetChildren2 { path: path.into(), watch }
}

pub fn multi(operations: Vec<Request>) -> Request {
    Request::Multi { operations: MultiOperations(operations) }
}

pub fn multi_read(operations: Vec<Request>) -> Request {
    Request::MultiRead { operations: MultiOperations(operations) }
}

pub fn sync() -> Request {
    Request::Sync { path: "/".into() }
}

pub fn auth(scheme: &str, credential: &str) -> Request {
    Request::Auth { kind: 0, scheme: scheme.into(), credential: data(credential) }
}

/// All permissions for the client's digests, and none for others.
pub fn creator_only() -> Vec<AclEntry> {
    vec![AclEntry { scheme: "auth".into(), id: String::new(), ..AclEntry::open() }]
}
