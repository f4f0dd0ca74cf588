//! A session of ZooKeeper's protocol that workers share.

use anyhow::{Context, Result};
use bytes::Bytes;
use std::collections::VecDeque;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot};
use zookeeper_wire::{AclEntry, ConnectRequest, ErrorCode, Request, Response, ZooKeeperClient, create_mode};

const SESSION_TIMEOUT_MS: i32 = 30_000;

type Call = (Request, oneshot::Sender<Result<Response, ErrorCode>>);

/// Clones pipeline their requests on one connection, which closes with the last of them.
#[derive(Clone)]
pub(super) struct ZooKeeperSession(mpsc::UnboundedSender<Call>);

impl ZooKeeperSession {
    pub(super) async fn connect(address: &str) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let request = ConnectRequest { timeout_ms: SESSION_TIMEOUT_MS, ..ConnectRequest::default() };
        let (sender, calls) = mpsc::unbounded_channel();
        common::task::spawn(pipeline(ZooKeeperClient::connect(socket, &request).await?, calls));
        Ok(Self(sender))
    }

    pub(super) async fn put(&self, key: &str, value: &[u8]) -> Result<()> {
        let (path, data) = (to_path(key), Bytes::copy_from_slice(value));
        match self
            .call(Request::SetData { path: path.clone(), data: Some(data.clone()), version: -1 })
            .await?
        {
            Err(ErrorCode::NO_NODE) => self.create(path, data, create_mode::PERSISTENT).await.map(drop),
            written => Ok(written.map(drop)?),
        }
    }

    /// Whether the key is there.
    pub(super) async fn get(&self, key: &str) -> Result<bool> {
        match self.call(Request::GetData { path: to_path(key), watch: false }).await? {
            Err(ErrorCode::NO_NODE) => Ok(false),
            read => Ok(read.map(|_| true)?),
        }
    }

    pub(super) async fn create(&self, path: String, data: Bytes, flags: i32) -> Result<Response> {
        Ok(self
            .call(Request::Create { path, data: Some(data), acl: vec![AclEntry::open()], flags })
            .await??)
    }

    async fn call(&self, request: Request) -> Result<Result<Response, ErrorCode>> {
        let (sender, reply) = oneshot::channel();
        self.0.send((request, sender)).ok().context("the connection is closed")?;
        reply.await.context("the connection has failed")
    }
}

/// An error drops the waiting calls, which report it.
async fn pipeline(
    mut client: ZooKeeperClient<TcpStream>,
    mut calls: mpsc::UnboundedReceiver<Call>,
) -> Result<()> {
    let mut waiting = VecDeque::new();
    loop {
        tokio::select! {
            biased;
            call = calls.recv() => {
                let Some((request, sender)) = call else { break };
                client.send(&request);
                waiting.push_back(sender);
            }
            reply = client.receive(), if !waiting.is_empty() => {
                // A worker that was cancelled wants no reply.
                drop(waiting.pop_front().context("a reply has no request")?.send(reply?.result));
            }
        }
    }
    client.call(&Request::CloseSession {}).await?;
    Ok(())
}

fn to_path(key: &str) -> String {
    format!("/{}", key.replace('/', "-"))
}
